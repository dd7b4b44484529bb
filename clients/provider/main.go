// Command provider runs zitadel's OpenID provider on loopback, with the client writ and its secret
// "s&cret". Its arguments are the redirect URIs. It prints its URL, and ends with standard input.
//
// Each name is a user with the password "secret". The user alice+dev+ops has the subject alice and
// two groups. POST /rotate replaces the signing key.
package main

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"

	"github.com/go-jose/go-jose/v4"
	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"
)

type users struct{}

func (users) ExampleClientID() string                       { return "service" }
func (u users) GetUserByUsername(name string) *storage.User { return u.GetUserByID(name) }
func (users) GetUserByID(id string) *storage.User {
	return &storage.User{ID: id, Username: id, Password: "secret"}
}

type key struct {
	id  string
	key any
}

func (k key) ID() string                                { return k.id }
func (k key) Key() any                                  { return k.key }
func (key) Use() string                                 { return "sig" }
func (key) Algorithm() jose.SignatureAlgorithm          { return jose.RS256 }
func (key) SignatureAlgorithm() jose.SignatureAlgorithm { return jose.RS256 }

type store struct {
	*storage.Storage
	mu        sync.Mutex
	signing   key
	published []op.Key
}

// rotate signs with a new key at once, which is the hardest case for a client.
func (s *store) rotate(http.ResponseWriter, *http.Request) {
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		log.Fatal(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.signing = key{rand.Text(), private}
	s.published = append(s.published, key{s.signing.id, &private.PublicKey})
}

func (s *store) SigningKey(context.Context) (op.SigningKey, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signing, nil
}

func (s *store) KeySet(context.Context) ([]op.Key, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.published, nil
}

func (s *store) SetUserinfoFromRequest(_ context.Context, info *oidc.UserInfo, r op.IDTokenRequest, _ []string) error {
	parts := strings.Split(r.GetSubject(), "+")
	info.Subject, info.Email, info.EmailVerified = parts[0], parts[0]+"@corp.example", true
	info.AppendClaims("groups", parts[1:])
	return nil
}

func main() {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	// For a browser, localhost is another site than 127.0.0.1.
	issuer := fmt.Sprintf("http://localhost:%d/", ln.Addr().(*net.TCPAddr).Port)
	storage.RegisterClients(storage.WebClient("writ", "s&cret", os.Args[1:]...))
	s := &store{Storage: storage.NewStorage(users{})}
	s.rotate(nil, nil)
	http.HandleFunc("POST /rotate", s.rotate)
	http.Handle("/", exampleop.SetupServer(issuer, s, slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})), false))
	go func() { log.Fatal(http.Serve(ln, nil)) }()
	fmt.Println(issuer)
	_, _ = io.Copy(io.Discard, os.Stdin)
}
