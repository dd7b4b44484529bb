//go:build clients

package clients

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/internal/ports"
)

// TestAgentClients runs the tests of sdk/python and sdk/typescript.
func TestAgentClients(t *testing.T) {
	a, dir, decisions := start(t, "--tpm"), t.TempDir(), make(chan decision, 16)
	a.withProvider(t, "[approvers.release]\ngroups = [\"corp:release\"]")
	repository, absErr := filepath.Abs("..")
	dead, keeper, err := ports.Keep()
	if err := cmp.Or(absErr, err); err != nil {
		t.Fatal(err)
	}
	defer keeper.Close()
	for name, value := range a.env {
		t.Setenv(name, value)
	}
	t.Setenv("PATH", repository+"/bin:"+os.Getenv("PATH"))
	service, impostor := serveAgentFiles(t, a, decisions), serveImpostor(t, a.ca(t))
	run(t, "", "sh", "-euc", `cd "$0"
		grant() { n=$1; shift; writ grant new --audience corp,mail --subject $n --owner o --purpose p --holder $n.key --out $n.grant "$@"; }
		writ key new --out plain.key; grant plain
		writ key new --out approved.key --algorithm p256; grant approved --approval 'when action write approved release'
		writ key new --out attested.key --store tpm; grant attested --attested dev
		writ keys ca rotate`, dir)
	env := []string{
		"WRIT_ADDR=127.0.0.1:" + dead + "," + impostor + "," + a.env["WRIT_ADDR"], "WRIT_TOKEN_FILE=",
		"WRIT_GRANT_FILE=" + dir + "/plain.grant", "WRIT_KEY_FILE=" + dir + "/plain.key", "LANGSMITH_TRACING=false",
		"NODE=" + a.env["WRIT_ADDR"], "IMPOSTOR=" + impostor, fmt.Sprintf("NEW_FINGERPRINT=%x", sha256.Sum256(a.ca(t).Raw)),
		"DIR=" + dir, "SERVICE=" + service, "REPOSITORY=" + repository,
	}

	b := chromium(t)
	b.open(a.env["WRIT_LOGIN_URL"] + "/approvals")
	b.signIn("bob+release")
	b.see("Nothing waits for you")
	go func() {
		defer close(decisions)
		for name, command := range map[string]string{
			"Python":     `python/bin/python -B -m unittest discover "$REPOSITORY/sdk/python/tests"`,
			"types":      `python/bin/mypy --strict "$REPOSITORY/sdk/python/writ_agent"`,
			"TypeScript": `node --test sdk/test/*.test.js`,
		} {
			t.Run(name, func(t *testing.T) { t.Log(run(t, "", "env", append(env, "sh", "-c", "exec 2>&1 "+command)...)) })
		}
	}()
	defer func() {
		for range decisions { // if the browser fails, the subtests must still end first
		}
	}()
	for d := range decisions {
		b.open(d.url)
		if d.choice == "deny" {
			b.press("Deny")
		} else {
			b.do(`await page.check("[name=scope][value=" + args[0] + "]")`, d.choice)
			b.press("Approve")
		}
		b.see("Answered by")
	}
}

// decision tells the approver how to answer a request: call, task or deny.
type decision struct{ url, choice string }

// serveAgentFiles starts a service that demands proofs with nonces. It answers with the file's name
// and the request's body. The file revoke-me revokes the caller's token.
func serveAgentFiles(t *testing.T, a *authority, decisions chan<- decision) string {
	t.Helper()
	mux := http.NewServeMux()
	s := httptest.NewServer(mux)
	t.Cleanup(s.Close)
	nonces, nonceErr := pop.NewNonces(nil, time.Minute)
	proofs, proofErr := pop.New(pop.Config{Origins: []string{s.URL}, Nonces: nonces})
	g, err := guard.New(a.verifier(t), guard.Service("files"), guard.Possession(proofs), guard.Logger(logger(t)))
	if err := cmp.Or(nonceErr, proofErr, err); err != nil {
		t.Fatal(err)
	}
	file := func(w http.ResponseWriter, r *http.Request) {
		if r.PathValue("name") == "revoke-me" {
			grant := guard.FromContext(r.Context())
			_, err := a.writ("", "revoke", "--reason", "test", "--id", grant.ID().String())
			if err != nil || !grant.ConfirmRevoked(r.Context(), time.Minute) {
				t.Errorf("the token is not revoked: %v", err)
			}
		}
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s%s", r.PathValue("name"), body)
	}
	g.HandleFunc("GET /files/{name}", guard.Route{Action: "read", Resource: "files/{name}"}, file)
	g.HandleFunc("PUT /files/{name}", guard.Route{Action: "write", Resource: "files/{name}"}, file)
	files, err := g.Build()
	if err != nil {
		t.Fatal(err)
	}
	mux.Handle("/files/", files)
	mux.Handle("/redirect", http.RedirectHandler("/files/q3", http.StatusTemporaryRedirect))
	mux.HandleFunc("/decide/{choice}", func(_ http.ResponseWriter, r *http.Request) {
		decisions <- decision{r.FormValue("url"), r.PathValue("choice")}
	})
	return s.URL
}

func (a *authority) ca(t *testing.T) *x509.Certificate {
	t.Helper()
	text, err := a.writ("", "keys", "ca", "show", "--pem")
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		t.Fatal(text, err)
	}
	ca, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// serveImpostor starts a server that shows the real CA's certificate after a copy with its own key.
// All names in the chain match, so only the signatures give it away.
func serveImpostor(t *testing.T, ca *x509.Certificate) string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	copied := *ca
	copied.PublicKey = key.Public()
	forged, err := x509.CreateCertificate(rand.Reader, &copied, &copied, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { t.Errorf("the impostor received %s", r.URL) }))
	s.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{forged, forged, ca.Raw}, PrivateKey: key}}}
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	t.Cleanup(s.Close)
	return strings.TrimPrefix(s.URL, "https://")
}
