package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/operator"
)

func newClusterStatus(a *app) *cobra.Command {
	var conn connection
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "status",
		Short: "show the nodes of the cluster",
		Long: `Show the nodes of the cluster, as the node that answers sees them. --wait first waits
until there is a leader, and every member answers, has caught up, and has its intended
vote. Use it between two steps of work on the cluster.

LAG is how many entries of the log a node has not applied yet.
KNOWS is the highest version of the log's commands that its binary can read; the cluster
takes a version up once every node knows it.`,
		Example: "  writ cluster status --wait 30s",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.ClusterStatus, error) {
				if wait > 0 {
					return awaitWhole(ctx, c, wait)
				}
				return c.Cluster(ctx)
			}, func(p *printer, s *api.ClusterStatus) {
				p.line("cluster %s, incarnation %d, version %d; %s answers, in term %d", s.Cluster, s.Incarnation, s.Version, s.Node, s.Term)
				if len(s.Nodes) == 0 {
					p.line("the node runs without an address for peers (peer_listen), and so alone")
					return
				}
				var rows [][]string
				for i := range s.Nodes {
					rows = append(rows, nodeRow(&s.Nodes[i]))
				}
				p.table([]string{"NODE", "ROLE", "STATE", "LAG", "ROUND TRIP", "SKEW", "KNOWS", "PEERS", "API"}, rows)
			})
		},
	}
	conn.add(cmd)
	cmd.Flags().DurationVar(&wait, "wait", 0, "how `long` to wait until every member is as it is to be, such as 30s")
	return cmd
}

// awaitWhole polls the status until the cluster is healthy.
func awaitWhole(ctx context.Context, c *operator.Client, wait time.Duration) (*api.ClusterStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	why := "no node answers"
	for {
		s, err := c.Cluster(ctx)
		if err == nil {
			if why = s.Unwell(); why == "" {
				return s, nil
			}
		} else if e, refused := errors.AsType[*api.Error](err); refused && e.Status/100 == 4 {
			return nil, err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil, &failure{Code: "not_whole", Message: fmt.Sprintf("after %s: %s", wait, why), Hint: "writ cluster status shows every node"}
		}
	}
}
