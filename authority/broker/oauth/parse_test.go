package oauth

import (
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/caveats"
)

func FuzzClient(f *testing.F) {
	for _, s := range []string{"http://[::1]:8/cb", "https://app.example/cb", `{"client_id":"x","redirect_uris":["a"]}`, "writc_e30", "max-age=99999999999"} {
		f.Add(s)
	}
	known := &client{Redirects: []string{"http://[::1]/cb", "https://app.example/cb"}}
	f.Fuzz(func(t *testing.T, text string) {
		registered(text)
		_, _ = parseDocumentURL(text)
		_, _ = parseDocument("x", []byte(text))
		if lifeOf(text) > maxDocumentLife {
			t.Error("a document is kept for more than a day")
		}
		if u, err := parseRedirect(text, nil); err == nil && known.redirectsTo(text) && (u.RequestURI() != "/cb" || u.Hostname() != "::1" && u.Host != "app.example") {
			t.Errorf("the code would go to %s", u)
		}
	})
}

// FuzzNarrow checks that no request and no answer gives more than the page showed.
func FuzzNarrow(f *testing.F) {
	f.Add("read write", `[{"type":"writ","conditions":["resource a b/**"]}]`, "audience=x&action:x=read&resource1:x=a&only:x=c&calls:x=1&ttl=9999")
	f.Add("", "", "audience=x&audience=y&read:x=only&ttl=1")
	f.Fuzz(func(t *testing.T, scope, details, form string) {
		asked, _ := askedConditions(url.Values{"scope": {scope}, "authorization_details": {details}})
		shown := &trust.Preview{Audiences: []string{"x"}, TTL: time.Hour}
		for _, c := range asked {
			shown.Conditions = append(shown.Conditions, "for x "+c)
		}
		answer, _ := url.ParseQuery(form)
		q, err := narrow(request{wish: wish{Conditions: shown.Conditions}}, shown, answer)
		if err != nil {
			return
		}
		if q.TTL <= 0 || q.TTL > shown.TTL || !slices.Equal(q.Audiences, shown.Audiences) || !slices.Equal(q.Conditions[:len(asked)], shown.Conditions) {
			t.Errorf("%+v", q)
		}
		for _, c := range q.Conditions[len(asked):] {
			if err := caveats.Validate(c); err != nil {
				t.Error(err)
			}
		}
	})
}
