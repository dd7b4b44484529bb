package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/server"
)

type topic struct{ name, short, text string }

// topics are help texts without a command: writ help NAME.
var topics = []topic{
	{"exit-codes", "the meaning of each exit code", `
  0  done; for verify: allow
  1  an error: nothing was decided, or nothing was done; usage errors too
  2  verify only: deny

writ run exits with the code of its command, and with 125 after an error of its own.

With --output json an error is one JSON object on standard error:

  {"code": "unreachable", "error": "…", "hint": "…"}

Codes are stable. Those of a refusal are the ones that services answer with.

  writ verify --action read < t || test $? -eq 2 && echo denied`},
	{"environment", "the variables that commands read", `
  WRIT_ADDR            addresses of the authority, HOST:PORT, apart by commas
  WRIT_CA_FINGERPRINT  SHA-256 of the authority's CA certificate, in hexadecimal
  WRIT_TOKEN_FILE      file with the credential that commands act with
  WRIT_TOKEN           that credential itself, where a file is impossible
  WRIT_KEY_FILE        file with the key that this credential names, where it names one
  WRIT_LOGIN_URL       the authority's public URL, for writ login and --identity-token
  WRIT_GRANT_FILE      file with the grant of an agent; WRIT_KEY_FILE then has its key
  WRIT_KEY_STORE       for a new grant's key: tpm, keyring or file; else the first that works
  WRIT_TPM             the TPM: a device, unix:PATH or tcp:HOST:PORT; /dev/tpmrm0 unless set
  WRIT_TPM_DIR         the directory of its holder key and of the wallet
  WRIT_GATEWAY         the gateway of writ run, https://HOST:PORT
  WRIT_GATEWAY_CA      file with its CA's certificate, unless the system trusts it
  WRIT_HOME            state of your own authority and gateway, used without WRIT_ADDR
  WRIT_RUN             set inside writ run, with WRIT_RUN_PASSWORD
  WRIT_DEV_DIR         the directory of a writ dev, for writ dev --stop
  WRIT_…               every key of the configuration of writ serve, in capitals:
                       data_dir is WRIT_DATA_DIR

Flags win over the environment, and the environment over a configuration file.
The token that a command works on comes from standard input or --token-file,
never from the environment and never from the command line.

  writ dev --detach > env && . ./env`},
	{"config", "the configuration of a node", `
A TOML file; a key that is not known is an error. Beside each key, its default.

  node = "n1"                          this node's name, for good
  data_dir = "/var/lib/writ"           everything but the key file; mode 0700
  node_key = "/etc/writ/node.key"      file with the node's identity, outside data_dir
  passphrase_file = ""                 protects node_key
  node_key_tpm = ""                    the TPM that does so instead: a device, unix:PATH or
                                       tcp:HOST:PORT
  listen = "127.0.0.1:7480"            the API
  peer_listen = ""                     for the other nodes of a cluster; empty: there are none
  peer_address = ""                    where they reach this node, if elsewhere
  api_address = ""                     where clients do; else the first of hosts, if listen is
                                       0.0.0.0
  peer_profile = ""                    lan (the default) or wan: how far apart the nodes are
  peer_heartbeat = "200ms"             how long a follower waits for its leader; the default
                                       of this and the next two is the profile's
  peer_election = "200ms"              how long a candidate waits for votes
  peer_lease = "100ms"                 how long a leader leads without a quorum
  moved_peers = []                     "n2=10.0.1.2:7481": where others are, if several nodes
                                       moved at once and so cannot find each other
  public_url = ""                      where browsers and OAuth clients reach the cluster:
                                       https://HOST, the same on all nodes
  public_listen = ""                   this node's listener for them
  public_cert = ""                     its certificate chain, read again when it changes;
                                       without one, plain HTTP on a loopback address
  public_key = ""                      the certificate's private key
  client_secrets = ""                  directory with a file, named after the issuer, for
                                       each identity provider that demands a client secret
  approval_webhook = ""                file with the URL that gets a link to each request
                                       for approval, and in its next line the secret
  exports = ""                         TOML file with an [export.NAME] for each receiver of
                                       events: file = PATH, syslog = HOST:PORT, or webhook =
                                       URL with secret; optional: uses, ca, cert, key, private
  metrics_listen = ""                  moves /metrics there, in plain HTTP
  max_connections = 4096               open at a time, of the API
  max_feeds = 2048                     feeds among them
  max_feeds_per_caller = 64            of one credential's holder
  hosts = []                           names and addresses in the certificate, besides
                                       node, localhost and the loopback addresses
  staleness_bound = "5s"               how old a service's revocations may be; set when
                                       the authority is formed (writ cluster init: 2s)
  rotate_every = "24h"                 how long a master key mints
  keep_uses = "720h"                   how long reported calls are stored: 1h to 9600h
  max_uses_mib = 10240                 how many MiB their files may take
  recovery = ""                        writ-recipient-…: it can open the cluster key
                                       offline; set when the authority is formed
  log_level = "info"                   debug, info, warn, error
  log_format = "text"                  text, json
  trace_endpoint = ""                  where spans go: http://127.0.0.1:4318, OTLP over HTTP
  trace_ratio = 0.01                   which part of the calls without a trace begins one

  [[discharger]]                       a discharger of third-party caveats
  name = "approvals"
  location = "https://approvals.corp.example"
  public_key = "…"                     32 bytes in base64

The environment wins over the file (WRIT_DATA_DIR), and flags over both (--data-dir).

  writ serve --check --config writ.toml`},
	{"caveats", "the conditions that narrow a token", `
Conditions are a conjunction: each one only narrows. One that a service does not
know denies.

  time-before 2030-01-02T15:04:05Z  before this moment (RFC 3339)
  time-after 2030-01-02T15:04:05Z   after this moment
  action read list                  the action is one of these
  resource files/q3 files/reports/** files/*/meta
                                    the resource matches one: exact, everything below
                                    (not files/reports itself), any one segment
  argument amount <= 99.50          an argument of the call: =, <, <=, >, >= a number
  argument region in eu us          is one value, in several, prefix a text
  argument path under /data/reports
                                    a path: this one or below it; no .. leads out
  when action pay argument amount <= 99.50
                                    a condition for the calls with one action, or, with
                                    resource, one resource; other calls pass
  for github action read            in a grant: a condition of its tokens for one audience
  context env is prod               a fact that the service supplies, likewise
  service files mail                the service is one of these
  client-ip 10.0.0.0/8 2001:db8::1  the caller's address
  max-calls 3                       at most so many calls through this point of the tree
  max-units 5000000 usd-micro       the calls through this point cost at most so much
  max-rate 5/1s                     at most so many in a time, at each verifier
  holder jkt:…                      proof of possession of one of these keys (jkt:, x5t:)
  request …                         this one request
  branch helper                     always true; names the branch, so that it can be revoked
  device …                          denies when that device is revoked
  log metadata                      the service must log the call: minimal, metadata, full
  ext:tenant blue                   a service's own condition

Words are apart by one space; one with a space in it stands in double quotes. writ
inspect says in plain English what each condition of a token demands.

  writ attenuate -c 'action read' -c 'resource files/reports/**' < t > t2`},
}

// roles are credentials for common jobs, for writ help permissions.
var roles = []struct{ name, conditions string }{
	{"issue tokens for the audience corp", "-c 'action issue' -c 'resource audiences/corp/tokens'"},
	{"revoke tokens of corp, people and devices", "-c 'action revoke' -c 'resource audiences/corp/tokens subjects/* devices/*'"},
	{"add services to corp (and so get at its keys)", "-c 'action services' -c 'resource services/* audiences/corp'"},
	{"read everything: the registry, the audit log, the state of the nodes", "-c 'action read'"},
	{"run the cluster, without adding nodes", "-c 'action cluster read' -c 'resource nodes nodes/* cluster status'"},
	{"save backups, which are sealed", "-c 'action backup'"},
}

// permissionsTopic is generated from the table that the server enforces.
func permissionsTopic() string {
	var b strings.Builder
	b.WriteString(`
A credential of the audience writ allows what its conditions allow, and without conditions
everything. For common jobs, give writ mint --audience writ these, and a lifetime (--ttl 720h):
`)
	for _, r := range roles {
		fmt.Fprintf(&b, "\n  %s\n    %s\n", r.name, r.conditions)
	}
	b.WriteString(`
Credentials for other people come from the root token. Any other issues some in its own name only
(alice, alice:laptop), with all of its conditions and keys, and they die with it. The actions seal
and keys give away keys: seal on nodes adds a node, which holds all of them.

The policy limits tokens further. By default, a credential that no signed-in person is behind
gets tokens for reading only: writ policy show.

Below is each action, with its resources and its effect on them. A word in
capitals stands for one segment.
`)
	action := ""
	for _, p := range server.Permissions() {
		if p.Action != action {
			action = p.Action
			fmt.Fprintf(&b, "\n  action %s\n", action)
		}
		name := p.Resource
		for _, does := range p.Allows {
			fmt.Fprintf(&b, "    %-21s %s\n", name, lower(does))
			name = ""
		}
	}
	b.WriteString(`
  writ mint --audience writ --subject minter --owner owner@corp.example --purpose CI --ttl 720h \
    -c 'action issue' -c 'resource audiences/corp/tokens' --out minter.token`)
	return b.String()
}

func helpTopics() []*cobra.Command {
	var out []*cobra.Command
	topics := append(slices.Clone(topics), topic{"permissions", "the permissions of operators", permissionsTopic()})
	for _, t := range topics {
		out = append(out, &cobra.Command{Use: t.name, Short: t.short, Long: sentence(t.short) + "\n" + strings.TrimRight(t.text, "\n")})
	}
	return out
}

// newHelp is cobra's help command with our messages and exit codes.
func newHelp(root *cobra.Command) *cobra.Command {
	return &cobra.Command{
		Use:     "help [COMMAND]",
		Short:   "help about any command or topic",
		Long:    "Help about any command or topic.",
		Example: "  writ help caveats",
		RunE: func(cmd *cobra.Command, args []string) error {
			found, rest, err := root.Find(args)
			if err != nil || len(rest) > 0 || found == nil {
				return usage(root, "no help for %q", strings.Join(args, " "))
			}
			found.InitDefaultHelpFlag()
			return found.Help()
		},
	}
}
