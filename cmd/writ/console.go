package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/console"
	"github.com/writ-dev/writ/authority/client"
)

type consoleOptions struct {
	conn      connection
	noBrowser bool
}

func newConsole(a *app) *cobra.Command {
	var o consoleOptions
	cmd := &cobra.Command{
		Use:   "console",
		Short: "watch and stop agents in the browser",
		Long: `Watch and stop agents in the browser. The console shows their tokens and calls,
alerts, requests for approval, the audit log and the cluster's health.

This command serves the console on this machine until Ctrl-C, and calls the authority
with your credential. The browser never gets the credential. The link admits one
browser, once and within 5 minutes. BROWSER names the program that opens it.

With an identity provider, each node also serves the console at PUBLIC_URL/console.`,
		Example: "  writ console",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.console(cmd, &o) },
	}
	o.conn.add(cmd)
	cmd.Flags().BoolVar(&o.noBrowser, "no-browser", false, "only print the link")
	return cmd
}

func (a *app) console(cmd *cobra.Command, o *consoleOptions) error {
	c, err := o.conn.open(a)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.Status(cmd.Context()); err != nil {
		if e, ok := errors.AsType[*api.Error](err); !ok || e.Status != http.StatusForbidden { // it may allow other pages
			return err
		}
	}
	relay, err := console.NewRelay(consoleAPI(c.Client), a.now)
	if err != nil {
		return err
	}
	if err := a.emit(cmd, map[string]string{"open": relay.Link()}, func(p *printer) {
		p.line("The console runs until Ctrl-C. This link works once:")
		p.line("  %s", relay.Link())
	}); err != nil {
		return err
	}
	if !o.noBrowser {
		file, err := a.writeRedirect(relay.Link())
		defer os.Remove(file)
		if err == nil { // else the printed link remains
			a.openBrowser(file)
		}
	}
	return relay.Serve(cmd.Context())
}

// writeRedirect writes a private page that moves on to a link. The link must not be an argument of
// the browser, since all programs of the machine can read arguments.
func (a *app) writeRedirect(link string) (file string, err error) {
	home, err := a.home()
	if err == nil {
		err = os.MkdirAll(home, 0o700)
	}
	if err != nil {
		return "", err
	}
	f, err := os.CreateTemp(home, "console-*.html")
	if err != nil {
		return "", err
	}
	_, err = fmt.Fprintf(f, `<!doctype html><title>Writ</title><meta http-equiv="refresh" content="0; url=%s">`, link)
	return f.Name(), cmp.Or(err, f.Close())
}

func consoleAPI(c *client.Client) console.API {
	return func(ctx context.Context, path string, query url.Values, body any) ([]byte, error) {
		call := client.Call{Method: http.MethodGet, Path: path, Query: query, Body: body}
		if body != nil {
			call.Method = http.MethodPost
		}
		if body != nil || !strings.HasPrefix(path, "/v1/") {
			_, err := client.Do[struct{}](ctx, c, call)
			return nil, err
		}
		answer, err := client.Do[json.RawMessage](ctx, c, call)
		if err != nil {
			return nil, err
		}
		return *answer, nil
	}
}
