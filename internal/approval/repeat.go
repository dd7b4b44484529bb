package approval

import (
	"bytes"
	"io"
	"net/http"
)

const (
	maxBody   = 64 << 20 // bytes; a guard hashes no longer body
	maxRounds = 4        // of asking, for one call
)

// Repeat sends a request whose token has a placeholder, and repeats it after its approval.
//
// send sends the request with the given token, or with the holder's current token if that is "".
// approve gets the binding of a refusal. It returns the token for the call, or "" if it has
// waited: the token or the target may have changed meanwhile, so the service is asked again.
func Repeat(r *http.Request, send func(r *http.Request, token string) (*http.Response, error), approve func(binding string) (string, error)) (*http.Response, error) {
	r = r.Clone(r.Context())
	whole, err := keepBody(r)
	if err != nil {
		return nil, err
	}
	for token, round := "", 0; ; round++ {
		resp, err := send(r, token)
		if err != nil || resp.StatusCode != http.StatusForbidden || resp.Header.Get(Header) == "" || !whole || round == maxRounds {
			return resp, err
		}
		_ = resp.Body.Close()
		if token, err = approve(resp.Header.Get(Header)); err != nil {
			return nil, err
		}
		if r = r.Clone(r.Context()); r.GetBody != nil {
			if r.Body, err = r.GetBody(); err != nil {
				return nil, err
			}
		}
	}
}

// keepBody makes the body readable again, and reports whether it was short enough.
func keepBody(r *http.Request) (whole bool, err error) {
	if r.Body == nil || r.Body == http.NoBody || r.GetBody != nil {
		return true, nil
	}
	if r.ContentLength > maxBody {
		return false, nil
	}
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBody+1))
	if err == nil && len(body) > maxBody {
		r.Body = struct {
			io.Reader
			io.Closer
		}{io.MultiReader(bytes.NewReader(body), r.Body), r.Body}
		return false, nil
	}
	_ = r.Body.Close()
	r.ContentLength, r.TransferEncoding = int64(len(body)), nil
	r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	r.Body, _ = r.GetBody()
	return true, err
}
