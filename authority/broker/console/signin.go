package console

import (
	"crypto/ed25519"
	"crypto/rand"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
)

// Connect returns the API for the sender of r, with a credential and its key.
type Connect func(r *http.Request, credential string, key *pop.Key) API

const (
	roleCookie = "console"
	rolePath   = home + "/role"
)

// operator is the sealed content of the cookie. It counts only beside its session's cookie.
type operator struct {
	Session, Credential capability.TokenID
	Role                string
	Seed                []byte // of the credential's key
}

func (o *operator) key() (*pop.Key, error) { return pop.NewKey(ed25519.NewKeyFromSeed(o.Seed)) }

type site struct {
	*broker.Broker
	connect Connect
}

// Mount adds the console to a node's public listener. A person chooses an operator's role, and gets
// the same credential as from writ login. It stays with the nodes.
func Mount(b *broker.Broker, connect Connect) {
	s := site{b, connect}
	for pattern, handle := range routes {
		b.Page(pattern, func(w http.ResponseWriter, r *http.Request) error {
			v, err := s.enter(w, r)
			if v == nil {
				return err
			}
			return v.serve(handle)
		})
	}
	b.Page("GET "+rolePath, s.showRoles)
	b.Page("POST "+rolePath, s.takeRole)
}

// enter returns nil if the person must first sign in, or choose a role.
func (s site) enter(w http.ResponseWriter, r *http.Request) (*visit, error) {
	// A quorum read can take 125 ms. Reading needs none: the API refuses when the node is stale.
	if v := s.operate(w, r, s.KnownSession(r)); v != nil && r.Method == http.MethodGet {
		return v, nil
	}
	back := r.URL.RequestURI() // after a POST, this shows the form again
	session, err := s.Require(w, r, broker.Need{Return: back})
	v := s.operate(w, r, session)
	if session != nil && v == nil {
		http.Redirect(w, r, link("/role", "back", back), http.StatusSeeOther)
	}
	return v, err
}

// operate returns nil unless the browser has a live credential from this session.
func (s site) operate(w http.ResponseWriter, r *http.Request, session *broker.Session) *visit {
	var o operator
	if session == nil || s.OpenCookie(r, roleCookie, &o) != nil || o.Session != session.ID {
		return nil
	}
	c, ended := s.Authority.AsHolder(o.Credential)
	key, err := o.key()
	if ended != nil || err != nil {
		return nil
	}
	return &visit{w, r, s.connect(r, c.Credential.Text(), key), s.Authority.Now(), session.Name(), o.Role}
}

var rolesPage = page.New(`<p>The console shows and does only what the role allows.</p>
<form method="post" action="/console/role"><input type="hidden" name="back" value="{{.Back}}">
<div class="actions">{{range .Roles}}<button name="role" value="{{.}}">Continue as {{.}}</button>{{end}}</div></form>`)

func (s site) showRoles(w http.ResponseWriter, r *http.Request) error {
	session, err := s.Require(w, r, broker.Need{})
	if session == nil {
		return err
	}
	all := s.Authority.Trust().Roles
	roles := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(name string) bool { return all[name].Operator == "" || !all[name].Has(session.Person) })
	if len(roles) == 0 {
		return &api.Error{
			Code: capability.CodeActionDenied, Detail: "the console is for operators, and " + session.Person.Subject + " has no such role",
			Hint: "an admin can add you to the role viewer with writ trust push",
		}
	}
	return rolesPage.Render(w, page.View{Title: "Choose a role", Person: session.Name(), Data: data{"Roles": roles, "Back": r.Form.Get("back")}})
}

func (s site) takeRole(w http.ResponseWriter, r *http.Request) error {
	back := r.PostForm.Get("back")
	if !strings.HasPrefix(back, home) {
		back = home
	}
	again := link("/role", "back", back)
	session, err := s.Require(w, r, broker.Need{Return: again})
	if session == nil {
		return err
	}
	o := operator{Session: session.ID, Role: r.PostForm.Get("role"), Seed: make([]byte, ed25519.SeedSize)}
	rand.Read(o.Seed)
	key, err := o.key()
	if err != nil {
		return err
	}
	t, err := s.Authority.Admit(r.Context(), &trust.Request{
		Kind: trust.Operator, Session: session.ID, Role: o.Role, Holder: key.HolderKey().String(),
		Purpose: "console", Flow: policy.FlowLogin, Address: broker.Remote(r),
	})
	if need, ok := broker.NeedOf(err); ok {
		need.Return = again
		if stronger, err := s.Require(w, r, need); stronger == nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	o.Credential = t.ID
	if err := s.SealCookie(w, roleCookie, o, t.NotAfter.Sub(s.Authority.Now())); err != nil {
		return err
	}
	http.Redirect(w, r, s.Issuer+back, http.StatusSeeOther)
	return nil
}
