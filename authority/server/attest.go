package server

import (
	"net/http"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/attest"
)

// attestRoutes returns the attestation endpoints.
func attestRoutes() []*route {
	post, get, del := http.MethodPost, http.MethodGet, http.MethodDelete
	name := []param{{name: "name", doc: "of the policy or bundle", path: true, required: true}}
	device := []param{{name: "device", doc: "device id", path: true, required: true}}
	return []*route{
		{method: post, pattern: "/v1/attest/begin", id: "beginAttestation", summary: "Ask for a challenge to a TPM",
			needs: "enroll devices", note: "the caveat id in the body is the authorization; an enrolment without one needs the capability",
			lane: laneAttest, anonymous: true, limit: attest.MaxMessage,
			endpoint: open(beginAttestation)},
		{method: post, pattern: "/v1/attest/finish", id: "finishAttestation", summary: "Hand in evidence, and get the discharge that it is worth",
			note: "the challenge in the body is the authorization", lane: laneAttest, anonymous: true, limit: attest.MaxMessage,
			endpoint: open(finishAttestation)},

		{method: get, pattern: "/v1/devices", id: "listDevices", summary: "List devices", needs: "read devices",
			params: []param{paramCursor, paramLimit}, endpoint: withoutBody(nil, listDevices)},
		{method: get, pattern: "/v1/devices/{device}", id: "getDevice", summary: "Show the record of a device",
			needs: "read devices/D", params: device, endpoint: withoutBody(deviceAccess, getDevice)},
		{method: post, pattern: "/v1/devices/{device}/forget", id: "forgetDevice", summary: "Forget a device, so that it can enroll anew",
			needs: "devices devices/D", lane: laneRevocations, params: device,
			endpoint: withBody(forgetAccess, forgetDevice)},

		{method: post, pattern: "/v1/attest/policies", id: "setPolicy", summary: "Store the next version of an attestation policy",
			needs: "policies policies", limit: 2 * attest.MaxPolicy,
			endpoint: withBody[api.PolicyRequest](nil, setPolicy)},
		{method: get, pattern: "/v1/attest/policies", id: "listPolicies", summary: "List attestation policies",
			needs: "read policies", endpoint: withoutBody(nil, listPolicies)},
		{method: get, pattern: "/v1/attest/policies/{name}", id: "getPolicy", summary: "Show an attestation policy",
			needs: "read policies", params: append([]param{{name: "version", doc: "0: the newest", number: true}}, name...),
			endpoint: withoutBody(nil, getPolicy)},
		{method: del, pattern: "/v1/attest/policies/{name}", id: "removePolicy", summary: "Remove an attestation policy: nothing is attested by it any more",
			needs: "policies policies", lane: laneRevocations, status: http.StatusNoContent, params: name,
			endpoint: noResponse(withoutBody(nil, removePolicy))},

		{method: post, pattern: "/v1/attest/roots/{name}", id: "setRoots", summary: "Store a bundle of roots that certify endorsement keys",
			needs: "policies roots", limit: maxRootsBody, params: name,
			endpoint: withBody[api.RootsRequest](nil, setRoots)},
		{method: get, pattern: "/v1/attest/roots", id: "listRoots", summary: "List bundles of roots",
			needs: "read roots", endpoint: withoutBody(nil, listRoots)},
		{method: get, pattern: "/v1/attest/roots/{name}", id: "getRoots", summary: "Show a bundle of roots",
			needs: "read roots", params: name, endpoint: withoutBody(nil, getRoots)},
		{method: del, pattern: "/v1/attest/roots/{name}", id: "removeRoots", summary: "Remove a bundle of roots: nothing that it certifies is trusted any more",
			needs: "policies roots", lane: laneRevocations, status: http.StatusNoContent, params: name,
			endpoint: noResponse(withoutBody(nil, removeRoots))},
	}
}

// maxRootsBody is the largest request body that carries CA certificates, in bytes:
// state.MaxBundle of PEM, plus JSON escaping.
const maxRootsBody = 384 << 10

// beginAttestation accepts a caveat from any caller. Enrolling without a caveat takes
// an operator's credential.
func beginAttestation(x *exchange, r *attest.BeginRequest) (*attest.Challenge, error) {
	by := ""
	if len(r.Caveat) == 0 {
		if err := x.clear([]string{"devices"}); err != nil {
			return nil, err
		}
		by = x.call.Name
	}
	return x.s.a.AttestBegin(x.ctx(), by, r)
}

func finishAttestation(x *exchange, r *attest.FinishRequest) (*api.AttestResponse, error) {
	return x.s.a.AttestFinish(x.ctx(), r)
}

func listDevices(x *exchange) (*api.DeviceList, error) {
	n, err := x.limit()
	if err != nil {
		return nil, err
	}
	return x.s.a.Devices(x.ctx(), x.query.Get("cursor"), n)
}

func (x *exchange) device() (capability.DeviceID, error) {
	id, err := capability.ParseDeviceID(x.r.PathValue("device"))
	if err != nil {
		return id, invalid("a device id is 64 hexadecimal digits in lower case")
	}
	return id, nil
}

func deviceAccess(x *exchange) (resources, error) {
	id, err := x.device()
	if err != nil {
		return nil, err
	}
	return one("devices", id.String())
}

func getDevice(x *exchange) (*api.DeviceInfo, error) {
	id, err := x.device()
	if err != nil {
		return nil, err
	}
	return x.s.a.Device(x.ctx(), id)
}

func forgetAccess(x *exchange, _ *api.ForgetDeviceRequest) (resources, error) { return deviceAccess(x) }

func forgetDevice(x *exchange, r *api.ForgetDeviceRequest) (*api.ForgetDeviceResponse, error) {
	id, err := x.device()
	if err != nil {
		return nil, err
	}
	return x.s.a.ForgetDevice(x.ctx(), x.call, id, r.Reason)
}

func setPolicy(x *exchange, r *api.PolicyRequest) (*api.PolicyInfo, error) {
	return x.s.a.SetPolicy(x.ctx(), x.call, r)
}

func listPolicies(x *exchange) (*api.PolicyList, error) { return x.s.a.Policies(x.ctx()) }

func (x *exchange) name() (string, error) {
	name := x.r.PathValue("name")
	if !attest.ValidName(name) {
		return "", invalid("a name is 1 to 64 of a-z, 0-9, '.', '_' and '-'")
	}
	return name, nil
}

func getPolicy(x *exchange) (*api.PolicyInfo, error) {
	name, err := x.name()
	if err != nil {
		return nil, err
	}
	version, err := x.number("version", 0)
	if err != nil {
		return nil, err
	}
	return x.s.a.Policy(x.ctx(), name, version)
}

func removePolicy(x *exchange) (*struct{}, error) {
	name, err := x.name()
	if err != nil {
		return nil, err
	}
	return nil, x.s.a.RemovePolicy(x.ctx(), x.call, name)
}

func setRoots(x *exchange, r *api.RootsRequest) (*api.RootsInfo, error) {
	name, err := x.name()
	if err != nil {
		return nil, err
	}
	return x.s.a.SetRoots(x.ctx(), x.call, name, r)
}

func listRoots(x *exchange) (*api.RootsList, error) { return x.s.a.AllRoots(x.ctx()) }

func getRoots(x *exchange) (*api.RootsInfo, error) {
	name, err := x.name()
	if err != nil {
		return nil, err
	}
	return x.s.a.Roots(x.ctx(), name)
}

func removeRoots(x *exchange) (*struct{}, error) {
	name, err := x.name()
	if err != nil {
		return nil, err
	}
	return nil, x.s.a.RemoveRoots(x.ctx(), x.call, name)
}
