package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/policy"
)

func newRego(a *app) *cobra.Command {
	return group("policy", "manage the Rego policy that decides about each token",
		newRegoShow(a), newRegoTest(a), newRegoTry(a), newRegoPush(a), newRegoExplain(a))
}

// regoFailure explains an error of package policy.
func regoFailure(err error) error {
	if errors.Is(err, policy.ErrNoProgram) {
		return &failure{Code: "not_installed", Message: err.Error(), Hint: "each release has it, and make build-policy writes bin/writ-policy"}
	}
	return &failure{Code: "invalid_policy", Message: strings.Join(strings.Fields(err.Error()), " "), Hint: "writ policy show --dir DIR writes a policy to start from"}
}

func readRego(dir string) ([]api.PolicyFile, error) {
	if _, err := os.ReadDir(dir); err != nil {
		return nil, err
	}
	files, err := policy.Read(os.DirFS(dir))
	if err != nil {
		return nil, regoFailure(err)
	}
	return files, nil
}

// loadRego compiles the policy in a directory. The process ends with the command.
func (a *app) loadRego(dir string) (*policy.Process, error) {
	files, err := readRego(dir)
	if err != nil {
		return nil, err
	}
	p := &policy.Process{Files: files}
	a.atEnd = append(a.atEnd, p.Close)
	if err := p.Load(); err != nil {
		return nil, regoFailure(err)
	}
	return p, nil
}

func newRegoShow(a *app) *cobra.Command {
	var conn connection
	var version int64
	var dir string
	cmd := &cobra.Command{
		Use:   "show",
		Short: "print the policy, or write it to a directory",
		Long: `Print the policy that is in force, or one of the last 16 versions. Version 0 is built
in. With --strict, print the built-in policy of writ serve without asking an authority.`,
		Example: "  writ policy show\n  writ policy show --strict --dir policy",
		Args:    noArguments,
	}
	strict := cmd.Flags().Bool("strict", false, "the built-in strict policy")
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		v := new(api.PolicyVersion)
		if *strict {
			v.BuiltIn, v.Files, err = policy.BuiltInFiles(false)
		} else {
			v, err = a.fetchRego(cmd.Context(), &conn, version)
		}
		if err == nil && dir != "" {
			err, v.Files = writeRego(dir, v.Files), nil
		}
		if err != nil {
			return err
		}
		return a.emit(cmd, v, func(p *printer) {
			p.line("# %s", a.regoVersion(v))
			for _, f := range v.Files {
				p.line("")
				p.line("# file %s", f.Name)
				for line := range strings.Lines(f.Text) {
					p.line("%s", strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", "    "))
				}
			}
		})
	}
	conn.add(cmd)
	cmd.Flags().Int64Var(&version, "version", -1, "`number` of the version; -1 is the newest")
	cmd.Flags().StringVar(&dir, "dir", "", "write the files to this new `directory`")
	cmd.MarkFlagsMutuallyExclusive("strict", "version")
	return cmd
}

func (a *app) fetchRego(ctx context.Context, conn *connection, version int64) (*api.PolicyVersion, error) {
	c, err := conn.open(a)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.ShowPolicy(ctx, version)
}

func (a *app) regoVersion(v *api.PolicyVersion) string {
	text := fmt.Sprintf("version %d", v.Version)
	if v.BuiltIn != "" {
		text += ", the built-in " + v.BuiltIn + " policy"
	}
	if v.By != "" {
		text += ", pushed by " + v.By + " at " + a.when(v.At)
	}
	return text
}

func writeRego(dir string, files []api.PolicyFile) error {
	if err := policy.Check(files); err != nil { // the names come from another machine
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	for _, f := range files {
		path := filepath.Join(dir, filepath.FromSlash(f.Name))
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(f.Text), 0o644)); err != nil {
			return err
		}
	}
	return nil
}

func newRegoTest(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "test DIR",
		Short: "compile a policy and run its tests",
		Long: `Compile the *.rego files and data.json in a directory as a node would, and run the rules
named test_… with OPA's test runner. It needs the program writ-policy, and no authority.`,
		Example: "  writ policy show --strict --dir policy\n  writ policy test policy",
		Args:    exactArguments("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := a.loadRego(args[0])
			if err != nil {
				return err
			}
			tests, err := p.Test()
			if err != nil {
				return regoFailure(err)
			}
			failed := []policy.TestResult{}
			for _, t := range tests {
				if t.Failure != "" {
					failed = append(failed, t)
				}
			}
			err = a.emit(cmd, map[string]any{"tests": len(tests), "failed": failed}, func(p *printer) {
				for _, t := range failed {
					p.line("FAIL %s: %s", t.Name, t.Failure)
				}
				p.line("%d of %d tests pass", len(tests)-len(failed), len(tests))
			})
			if err == nil && len(failed) > 0 {
				return &failure{Code: "tests_failed", Message: "the policy's tests fail", Hint: "opa test --explain fails " + args[0] + " shows the steps"}
			}
			return err
		},
	}
}

func newRegoPush(a *app) *cobra.Command {
	var conn connection
	var req api.PushPolicyRequest
	cmd := &cobra.Command{
		Use:   "push [DIR]",
		Short: "put a new version of the policy in force",
		Long: `Store the policy in a directory as the next version. It decides from then on; tokens that
exist stay as they are. Every node needs the program writ-policy.

The leader refuses a policy if its tests fail, or if it would refuse your next sign-in.
The policy does not judge a push, so you can always replace a broken one.`,
		Example: "  writ policy show --strict --dir policy\n  writ policy push policy\n  writ policy push --built-in",
		Args: func(cmd *cobra.Command, args []string) error {
			if req.BuiltIn {
				return noArguments(cmd, args)
			}
			return exactArguments("DIR")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if !req.BuiltIn {
				if req.Files, err = readRego(args[0]); err != nil {
					return err
				}
			}
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.PolicyVersion, error) {
				return c.PushPolicy(ctx, req)
			}, func(p *printer, v *api.PolicyVersion) { p.line("version %d is in force", v.Version) })
		},
	}
	conn.add(cmd)
	cmd.Flags().BoolVar(&req.BuiltIn, "built-in", false, "return to the built-in policy")
	return cmd
}
