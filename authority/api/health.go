package api

import "fmt"

// caughtUp is how many entries a member may lag and still count as caught up. In a busy cluster
// no member is at zero all the time.
const caughtUp = 256

// Unwell returns the reason why the cluster is not healthy, or "".
func (s *ClusterStatus) Unwell() string {
	if s.Leader == "" {
		return "no node leads"
	}
	for i := range s.Nodes {
		switch n := &s.Nodes[i]; {
		case n.State == "removed":
		case n.State != "active":
			return fmt.Sprintf("%s is %s", n.Node, n.State)
		case !n.Answers:
			return n.Node + " does not answer"
		case n.Voter != n.Wanted:
			return n.Node + " has yet to get its vote, or to lose it"
		case n.Lag > caughtUp:
			return fmt.Sprintf("%s is %d entries behind", n.Node, n.Lag)
		}
	}
	return ""
}

// maxSkewMs is the largest difference between the clocks of nodes that is not reported.
const maxSkewMs = 500

// Fault describes the trouble of one of the nodes, and a next step. Both are empty if it has none.
func (s *ClusterStatus) Fault(n *NodeStatus) (detail, hint string) {
	switch {
	case n.State == "removed":
	case !n.Answers:
		return n.Node + " does not answer " + s.Node, "is its port for peers open to the others, " + n.Raft + "?"
	case n.DiskFull:
		return "the disk of " + n.Node + " is full", "free some space on it"
	case max(n.SkewMs, -n.SkewMs) > maxSkewMs:
		return fmt.Sprintf("the clock of %s is %dms off", n.Node, n.SkewMs), "is time synchronized there? timedatectl tells; with 1s it cannot lead"
	}
	return "", ""
}
