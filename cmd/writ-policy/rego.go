package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/open-policy-agent/opa/v1/ast"
	"github.com/open-policy-agent/opa/v1/metrics"
	"github.com/open-policy-agent/opa/v1/rego"
	"github.com/open-policy-agent/opa/v1/storage"
	"github.com/open-policy-agent/opa/v1/storage/inmem"
	"github.com/open-policy-agent/opa/v1/tester"
	"github.com/open-policy-agent/opa/v1/topdown"
	"github.com/open-policy-agent/opa/v1/util"
)

const (
	decision = "data.writ.decision"
	maxTrace = 500 // lines
)

// builtins names the functions that a policy may call. None uses the network, a file, the clock
// or randomness. A function of a later OPA is refused until it is added.
//
//go:embed builtins.txt
var builtins string

func newCompiler() *ast.Compiler {
	allowed, c := strings.Fields(builtins), ast.CapabilitiesForThisVersion()
	c.Builtins = slices.DeleteFunc(slices.Clone(c.Builtins), func(b *ast.Builtin) bool { return !slices.Contains(allowed, b.Name) })
	c.AllowNet = []string{}
	return ast.NewCompiler().WithCapabilities(c)
}

type policy struct {
	modules map[string]*ast.Module
	store   storage.Store
	query   rego.PreparedEvalQuery
}

// load compiles the files: data.json, and modules in Rego v1.
func load(files map[string]string) (p *policy, err error) {
	p = &policy{modules: make(map[string]*ast.Module)}
	data := map[string]any{}
	for name, text := range files {
		if name == "data.json" {
			if err := util.UnmarshalJSON([]byte(text), &data); err != nil || data == nil {
				return nil, errors.Join(errors.New("data.json is not a JSON object"), err)
			}
		} else if p.modules[name], err = ast.ParseModuleWithOpts(name, text, ast.ParserOptions{RegoVersion: ast.RegoV1}); err != nil {
			return nil, err
		}
	}
	if _, ok := data["writ"]; ok {
		return nil, errors.New("data.json has the member writ, which would hide the rules")
	}
	compiler := newCompiler()
	if compiler.Compile(p.modules); compiler.Failed() {
		return nil, compiler.Errors
	}
	if len(compiler.GetRules(ast.MustParseRef(decision))) == 0 {
		return nil, errors.New("package writ has no rule named decision")
	}
	p.store = inmem.NewFromObjectWithOpts(data, inmem.OptReturnASTValuesOnRead(true))
	// By default a failed function makes its rule undefined, and a rule that denies would not apply.
	p.query, err = rego.New(rego.Query(decision), rego.Compiler(compiler), rego.Store(p.store), rego.StrictBuiltinErrors(true)).PrepareForEval(context.Background())
	if err != nil {
		return nil, err
	}
	return p, nil
}

func (p *policy) decide(input any, trace bool) (result any, lines []string, err error) {
	value, err := ast.InterfaceToValue(input)
	if err != nil {
		return nil, nil, err
	}
	options := []rego.EvalOption{rego.EvalParsedInput(value), rego.EvalMetrics(metrics.NoOp())}
	var t tracer
	if trace {
		options = append(options, rego.EvalQueryTracer(&t), rego.EvalRuleIndexing(false))
	}
	results, err := p.query.Eval(context.Background(), options...)
	if err != nil {
		return nil, t.lines, err
	}
	if len(results) == 0 {
		return nil, t.lines, errors.New(decision + " is undefined for this input")
	}
	return results[0].Expressions[0].Value, t.lines, nil
}

// tracer lists the rules that applied, and the expressions that were false.
type tracer struct{ lines []string }

func (*tracer) Enabled() bool               { return true }
func (*tracer) Config() topdown.TraceConfig { return topdown.TraceConfig{} }

func (t *tracer) TraceEvent(e topdown.Event) {
	outcome := "false"
	if e.Op == topdown.ExitOp && e.HasRule() {
		outcome = "applies"
	} else if e.Op != topdown.FailOp {
		return
	}
	if e.Location == nil || e.Location.File == "" || len(t.lines) == maxTrace {
		return
	}
	text, _, _ := strings.Cut(string(e.Location.Text), "\n")
	if line := fmt.Sprintf("%s:%d: %s: %.200s", e.Location.File, e.Location.Row, outcome, text); !slices.Contains(t.lines, line) {
		t.lines = append(t.lines, line)
	}
}

type testResult struct {
	Name    string `json:"name"`
	Failure string `json:"failure,omitempty"`
}

// test runs the policy's tests with the runner of "opa test".
func (p *policy) test() (all []testResult, err error) {
	// watch limits the processor time. The runner's limit is elapsed time.
	results, err := tester.NewRunner().SetCompiler(newCompiler()).SetStore(p.store).SetModules(p.modules).
		RaiseBuiltinErrors(true).SetTimeout(10*toolTime).RunTests(context.Background(), nil)
	if err != nil {
		return nil, err
	}
	for r := range results {
		t := testResult{Name: strings.TrimPrefix(r.Package, "data.") + "." + r.Name}
		switch {
		case r.Skip:
			continue
		case r.Error != nil:
			t.Failure = fmt.Sprintf("%.500s", r.Error)
		case r.Fail:
			t.Failure = r.Location.String() + ": the test is false"
		}
		all = append(all, t)
	}
	slices.SortFunc(all, func(a, b testResult) int { return strings.Compare(a.Name, b.Name) })
	return all, nil
}
