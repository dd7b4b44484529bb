package console

import (
	"cmp"

	"github.com/writ-dev/writ/authority/api"
)

func (v *visit) cluster() error {
	p := get[api.ClusterStatus](v, "/v1/cluster")
	if p.Err != nil {
		return p.Err
	}
	type checked struct {
		api.NodeStatus
		Fault, Hint string
	}
	var nodes []checked
	unwell := p.Got.Unwell()
	for _, n := range p.Got.Nodes {
		if fault, hint := p.Got.Fault(&n); n.State != "removed" {
			nodes, unwell = append(nodes, checked{n, fault, hint}), cmp.Or(unwell, fault)
		}
	}
	_, notReady := v.api(v.r.Context(), "/readyz", nil, nil)
	if notReady != nil {
		unwell = cmp.Or(unwell, "the node is not ready: "+refusal(notReady).Detail)
	}
	return v.render(view{Page: "cluster", Title: "Cluster", Live: true, Data: data{
		"Unwell": unwell, "Cluster": p.Got, "Nodes": nodes, "Status": get[api.Status](v, "/v1/status"),
	}})
}
