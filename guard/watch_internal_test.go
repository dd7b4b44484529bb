package guard

import (
	"context"
	"errors"
	"io"
	"net/http/httptest"
	"strings"
	"testing"
)

// A call's context behaves alike whether the handler first uses it before or after its end.
func TestCallContext(t *testing.T) {
	type key struct{}
	for _, early := range []bool{true, false} {
		parent, cancel := context.WithCancel(context.WithValue(t.Context(), key{}, 1))
		c := &callContext{Context: parent, grant: new(Grant)}
		var ctx context.Context = c
		if early {
			child, stop := context.WithCancel(c)
			t.Cleanup(stop)
			ctx = child
		}
		c.end(errEnded)
		c.end(context.Canceled)
		cancel()
		<-ctx.Done()
		if !errors.Is(context.Cause(ctx), errEnded) || ctx.Value(key{}) != 1 || FromContext(ctx) != c.grant {
			t.Errorf("used early: %v, cause %v, value %v", early, context.Cause(ctx), ctx.Value(key{}))
		}
	}
	parent, cancel := context.WithCancel(t.Context())
	cancel()
	if c := (&callContext{Context: parent}); c.Err() == nil {
		t.Error("the context outlives its parent")
	}
}

// ending is an empty source. Reading it ends the call's token.
type ending struct{ *watch }

func (e ending) Read([]byte) (int, error) {
	e.ended.Store(true)
	return 0, io.EOF
}

func TestCopyEndsWithTheToken(t *testing.T) {
	w, out := new(watch), httptest.NewRecorder()
	g := &gate{ResponseWriter: out, watch: w}
	_, err := g.ReadFrom(io.MultiReader(strings.NewReader("before"), ending{w}, strings.NewReader("after")))
	if !errors.Is(err, errEnded) || out.Body.String() != "before" {
		t.Errorf("the caller got %q; error: %v", out.Body, err)
	}
}
