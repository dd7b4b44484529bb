package main

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
)

type grantServeOptions struct {
	grant               grantOptions
	audience            string
	caveats             []string
	ttl                 time.Duration
	socket, out, holder string
}

func newGrantServe(a *app) *cobra.Command {
	var o grantServeOptions
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "keep a token fresh for a program, by a socket or a file",
		Long: `Keep a token fresh for a program in any language, until this command is stopped. It then
revokes the tokens. The program needs neither the grant nor the grant's key.

With --socket, GET /headers?method=METHOD&url=URL returns the headers for one call, as a
JSON object: the token and its proof. Only this user can connect.

With --out, the file always holds a whole token. The program makes the proofs itself, with
the key that --holder names.`,
		Example: grantExample + `
  # writ grant serve --grant agent.grant --key-file agent.key --audience corp --socket writ.sock &
  # curl --unix-socket writ.sock 'http://writ/headers?method=GET&url=https://files.example/q3'`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.grantServe(cmd, &o) },
	}
	o.grant.flags(cmd)
	f := cmd.Flags()
	f.StringVar(&o.audience, "audience", "", "the `service` that the tokens are for")
	f.StringArrayVarP(&o.caveats, "caveat", "c", nil, "a further `condition` of the tokens; repeat it for more")
	f.DurationVar(&o.ttl, "ttl", 0, "`lifetime` of each token (default 15m)")
	f.StringVar(&o.socket, "socket", "", "answer at a Unix socket with this `path`, mode 0600")
	f.StringVar(&o.out, "out", "", "write each token to this `file`, mode 0600, in one step")
	f.StringVar(&o.holder, "holder", "", "the program's own `key`, for --out: a key file, jkt:… or x5t:…")
	completeCaveats(cmd)
	return cmd
}

func (a *app) grantServe(cmd *cobra.Command, o *grantServeOptions) (err error) {
	switch {
	case o.audience == "":
		return usage(cmd, "--audience is required")
	case (o.socket == "") == (o.out == ""), (o.out == "") != (o.holder == ""):
		return usage(cmd, "use --socket, or --out with --holder")
	}
	if err := hardenIfSupported(); err != nil {
		return err
	}
	ctx := cmd.Context()
	cfg, release, err := a.grantConfig(ctx, &o.grant, nil)
	if err != nil {
		return err
	}
	defer release()
	cfg.Audiences, cfg.TokenLifetime = []string{o.audience}, o.ttl
	cfg.Caveats = grant.For(cfg.Audiences, o.caveats...)
	cfg.Authority.Logger = slog.New(slog.NewTextHandler(a.stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	var ln net.Listener
	if o.socket == "" {
		cfg.TokenHolder, err = oneHolder(o.holder)
	} else if ln, err = listenPrivately(o.socket); err == nil { // first: a new run may end the run that serves there
		defer os.Remove(o.socket)
		defer ln.Close()
	}
	if err != nil {
		return err
	}
	run, err := grant.Open(ctx, cfg)
	if err != nil {
		return err
	}
	if ln != nil {
		s := &http.Server{Handler: headerHandler(run, o.audience), ReadTimeout: 10 * time.Second, MaxHeaderBytes: 16 << 10}
		go func() { _ = s.Serve(ln) }()
		defer s.Close()
	}
	if err = a.followTokens(cmd, run, o); ctx.Err() != nil {
		err = nil
	}
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	return errors.Join(err, run.Close(closing))
}

// followTokens writes each token to the file, if there is one, until the grant or the command
// ends. It then removes the file.
func (a *app) followTokens(cmd *cobra.Command, run *grant.Run, o *grantServeOptions) error {
	var last *grant.Token
	defer func() {
		if last != nil && o.out != "" {
			_ = os.Remove(o.out)
		}
	}()
	for {
		t, err := run.Next(cmd.Context(), o.audience, last)
		if err == nil && o.out != "" {
			err = atomicfile.Replace(o.out, []byte(t.Text+"\n"))
		}
		if err != nil {
			return err
		}
		if last == nil {
			a.say(cmd, "run %s serves tokens for %s at %s", run.ID().String(), o.audience, o.socket+o.out)
		}
		last = t
	}
}

// listenPrivately listens on a Unix socket that no other user can reach at any moment. It replaces
// a socket that a killed process left. The caller removes the file.
func listenPrivately(path string) (net.Listener, error) {
	if info, err := os.Lstat(path); err == nil {
		c, err := net.Dial("unix", path)
		if err == nil {
			_ = c.Close()
		}
		if err == nil || info.Mode().Type() != fs.ModeSocket {
			return nil, &fs.PathError{Op: "listen", Path: path, Err: fs.ErrExist}
		}
	}
	dir, err := os.MkdirTemp(filepath.Dir(path), "")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	hidden := filepath.Join(dir, "s")
	ln, err := net.Listen("unix", hidden)
	if err != nil {
		return nil, err
	}
	if err = os.Chmod(hidden, 0o600); err == nil {
		err = os.Rename(hidden, path)
	}
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

// headerHandler answers with the token and the proof for one call. The proof names that token,
// so it is of no use for an exchange.
func headerHandler(run *grant.Run, audience string) http.Handler {
	refuse := func(w http.ResponseWriter, status int, code api.Code, detail string) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(api.Problem{Type: "about:blank", Title: http.StatusText(status), Status: status, Code: code, Detail: detail})
	}
	const form = "call GET /headers?method=METHOD&url=URL, with an absolute URL"
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet || r.URL.Path != "/headers" {
			refuse(w, http.StatusNotFound, api.CodeNotFound, form)
			return
		}
		t, err := run.Token(r.Context(), audience)
		if err != nil {
			refuse(w, http.StatusServiceUnavailable, capability.CodeOf(err), err.Error())
			return
		}
		q := r.URL.Query()
		proof, err := run.Signer().Prove(r.Context(), pop.Call{Method: q.Get("method"), URI: q.Get("url"), Nonce: q.Get("nonce"), Token: t.Text})
		if err != nil {
			refuse(w, http.StatusBadRequest, api.CodeInvalid, err.Error()+"; "+form)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]string{"Authorization": pop.Header + " " + t.Text, pop.Header: proof})
	})
}
