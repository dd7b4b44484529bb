package server

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"net/http"
	"net/url"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/console"
	"github.com/writ-dev/writ/caveats/pop"
)

// connectConsole implements console.Connect. A call takes the same way as one from the network,
// with the browser's address. So it meets the same checks and limits.
func (s *Server) connectConsole(browser *http.Request, credential string, key *pop.Key) console.API {
	return func(ctx context.Context, path string, query url.Values, body any) (_ []byte, err error) {
		method, uri, content := http.MethodGet, "https://console.invalid"+path, []byte(nil)
		if body != nil {
			method = http.MethodPost
			if content, err = json.Marshal(body); err != nil {
				return nil, err
			}
		}
		proof, err := key.Prove(ctx, pop.Call{Method: method, URI: uri, Token: credential, Issued: s.cfg.Now()})
		if err != nil {
			return nil, err
		}
		r, err := http.NewRequestWithContext(ctx, method, uri+"?"+query.Encode(), bytes.NewReader(content))
		if err != nil {
			return nil, err
		}
		r.RemoteAddr, r.RequestURI, r.TLS = browser.RemoteAddr, r.URL.RequestURI(), &tls.ConnectionState{HandshakeComplete: true}
		r.Header.Set("Authorization", "DPoP "+credential)
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set(pop.Header, proof)
		w := &recorder{header: make(http.Header), status: http.StatusOK}
		if s.mux.ServeHTTP(w, r); w.status < http.StatusMultipleChoices {
			return w.body.Bytes(), nil
		}
		p := api.Problem{Code: api.CodeInternal}
		_ = json.Unmarshal(w.body.Bytes(), &p)
		return nil, &api.Error{Status: w.status, Code: p.Code, Detail: p.Detail, Hint: p.Hint, Reference: p.Reference}
	}
}
