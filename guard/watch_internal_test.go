package guard

import (
	"context"
	"errors"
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
