package writ_test

import data.writ

write := {"kind": "issue", "request": {"audience": "github", "actions": ["write"]}, "origin": {"flow": "api"}}

test_a_script_may_read if {
	writ.decision.ttl_seconds <= 900 with input as object.union(write, {"request": {"actions": ["read"]}})
}

test_a_script_may_not_write if {
	writ.decision.allow == false with input as write
}

test_a_workload_may_write if {
	writ.decision.allow with input as object.union(write, {"workload": {"subject": "k8s:builder"}})
}
