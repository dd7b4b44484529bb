package console

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"github.com/writ-dev/writ/authority/api"
)

// openAlerts returns the newest open findings. Next is set if there may be more.
func (v *visit) openAlerts(subject, agent string) *part[api.FindingList] {
	p := get[api.FindingList](v, "/v1/findings", "subject", subject)
	all := slices.DeleteFunc(p.Got.Findings, func(f api.Finding) bool { return agent != "" && f.Agent != agent })
	if p.Got.Findings = all; len(all) > fewRows {
		p.Got.Findings, p.Got.Next = all[:fewRows], all[fewRows-1].ID
	}
	return p
}

func (v *visit) alerts() error {
	open := v.r.Form.Has("open")
	p := get[api.FindingList](v, "/v1/findings", append(v.fields("before", "linearizable"), "all", fmt.Sprint(!open))...)
	if p.Err != nil {
		return p.Err
	}
	return v.render(view{Page: "alerts", Title: "Alerts", Live: true, Data: data{
		"Findings": p.Got.Findings, "Open": open, "Next": v.next("before", fmt.Sprint(p.Got.Next)),
	}})
}

func (v *visit) goOn() error {
	id, err := strconv.ParseUint(v.r.PostForm.Get("finding"), 10, 64)
	if err != nil {
		return invalid("the finding is no number")
	}
	if err := v.post("/v1/findings/resume", api.ResumeRequest{Finding: id, Reason: v.r.PostForm.Get("reason")}); err != nil {
		return err
	}
	http.Redirect(v.w, v.r, link("/alerts", "linearizable", "true"), http.StatusSeeOther)
	return nil
}
