package apiserver

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// This file tests what the server stores of the statuses that the node w2 reports.

const (
	reportedNode    = "/v1/nodes/w2"
	reportedPod     = "/v1/namespaces/default/pods/web"
	reportedHostPod = "/v1/namespaces/default/pods/host"
)

var keyOfW1 = base64.StdEncoding.EncodeToString([]byte(strings.Repeat("1", 32)))

// withReportingNode runs f in a cluster with the server s1 at 10.0.0.9, w1 at 10.0.0.1 with the subnet
// 10.244.0.0/24, and w2 at 10.0.0.2 with the subnet 10.244.1.0/24 and the pods web and host.
func withReportingNode(t *testing.T, f func(t *testing.T, s *Server)) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		for i, key := range []string{keyOfW1, ""} {
			n := makeNode(t, c, fmt.Sprint("w", i+1), "4", "4Gi")
			n.Status.Address = fmt.Sprint("10.0.0.", i+1)
			n.Status.Network.PublicKey = key
			must(client.Of(c, api.Nodes).PutStatus(t.Context(), n))(t)
		}

		put(t, s, "/v1/servers/s1", `{"spec":{"address":"10.0.0.9:7443"}}`, 201)
		put(t, s, "/v1/networks/cluster", `{"spec":{"addresses":["10.0.0.100"],"ipv6":"fd00:c2::/96"}}`, 201)
		put(t, s, "/v1/namespaces/default", `{"spec":{"allow":{"host_network":true}}}`, 200)
		put(t, s, reportedPod, `{"spec":{"image":"nginx:1"}}`, 201)
		put(t, s, reportedHostPod, `{"spec":{"image":"nginx:1","host_network":true}}`, 201)
		bindPod(t, c, "web", "w2")
		bindPod(t, c, "host", "w2")
		f(t, s)
	})
}

// reportFrom sends a status as w2 from an address. It returns the HTTP status, and the status that is stored
// afterwards, both as its Go type and as JSON.
func reportFrom[S any](t *testing.T, s *Server, from, path, status string) (code int, stored S, raw string) {
	t.Helper()

	r := httptest.NewRequest(http.MethodPut, path+"/status", strings.NewReader(`{"status":`+status+`}`))
	r.RemoteAddr = from + ":40000"
	w := httptest.NewRecorder()
	s.InProcess(state.Identity{Role: state.RoleNode, Name: "w2"}).ServeHTTP(w, r)

	var object struct{ Status json.RawMessage }

	_, body := call(s, system, http.MethodGet, path, "")
	mustSucceed(t, json.Unmarshal([]byte(body), new(any)))
	mustSucceed(t, json.Unmarshal([]byte(body), &object))

	raw = cmp.Or(string(object.Status), "{}")

	var again S
	mustSucceed(t, wire.Unmarshal([]byte(raw), &stored))
	mustSucceed(t, json.Unmarshal([]byte(raw), &again))

	if !reflect.DeepEqual(stored, again) {
		t.Errorf("two decoders read %s as %+v and %+v", raw, stored, again)
	}

	return w.Code, stored, raw
}

// behindNAT is the address from which w2 connects, unless a test says otherwise.
const behindNAT = "203.0.113.1"

func TestPodHasAddressOfItsNode(t *testing.T) {
	for _, tc := range []struct {
		name, from, node, pod, status string
		code                          int
		want                          string
	}{
		{name: "own subnet", status: `{"ip":"10.244.1.7"}`, code: 200, want: "10.244.1.7"},
		{name: "metadata", status: `{"ip":"169.254.169.254"}`, code: 422},
		{name: "service", status: `{"ip":"10.96.0.20"}`, code: 422},
		{name: "mapped", status: `{"ip":"::ffff:10.244.1.7"}`, code: 422},
		{name: "node without host_network", status: `{"ip":"10.0.0.2"}`, code: 422},
		{name: "other spelling", status: `{"I_P":"10.244.0.7"}`, code: 200},
		{name: "other spelling and type", status: `{"IP":7}`, code: 200},
		{name: "it can always end", status: `{"phase":"failed","ip":"10.244.0.7"}`, code: 200},
		{name: "host_network", pod: reportedHostPod, status: `{"ip":"10.0.0.2"}`, code: 200, want: "10.0.0.2"},
		{name: "host_network elsewhere", pod: reportedHostPod, status: `{"ip":"10.0.0.1"}`, code: 422},
		{name: "node claims a node", node: "10.0.0.1", pod: reportedHostPod, status: `{"ip":"10.0.0.1"}`, code: 200},
		{name: "node claims a server", node: "10.0.0.9", pod: reportedHostPod, status: `{"ip":"10.0.0.9"}`, code: 200},
		{
			name: "nodes swap addresses", from: "10.0.0.1", node: "10.0.0.1", pod: reportedHostPod,
			status: `{"ip":"10.0.0.1"}`, code: 200, want: "10.0.0.1",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withReportingNode(t, func(t *testing.T, s *Server) {
				from := cmp.Or(tc.from, behindNAT)
				if tc.node != "" {
					reportFrom[api.NodeStatus](t, s, from, reportedNode, `{"address":"`+tc.node+`"}`)
				}

				code, got, _ := reportFrom[api.PodStatus](t, s, from, cmp.Or(tc.pod, reportedPod), tc.status)
				if code != tc.code || got.IP != tc.want {
					t.Errorf("got %d and the address %q, want %d and %q", code, got.IP, tc.code, tc.want)
				}
			})
		})
	}
}

// nodeReports are statuses of w2. Without want, the server must store them as they are.
var nodeReports = []struct {
	name, from, status, want string
	problems                 int
}{
	{
		name: "honest",
		status: `{"address":"10.0.0.2","gossip":"203.0.113.1:7946","public_address":"203.0.113.1",` +
			`"other_addresses":["172.17.0.1","2001:db8::2"],"probe_address":"10.244.1.0","networks":["10.0.0.2/24"],` +
			`"external_addresses":["10.0.0.100"],"capacity":{"cpu":"0.5","memory":"8G"},"later":{"a":1}}`,
	},
	{name: "swapped address", status: `{"address":"10.0.0.1"}`},
	{name: "one machine", from: "127.0.0.1", status: `{"address":"127.0.0.1","gossip":"127.0.0.1:7946"}`},
	{name: "beside a server", from: "10.0.0.9", status: `{"address":"127.0.0.1","other_addresses":["10.0.0.9"]}`},
	{name: "loopback", status: `{"address":"127.0.0.53","gossip":"127.0.0.53:53"}`, want: `{}`, problems: 1},
	{name: "internal", status: `{"address":"10.244.0.7","public_address":"10.96.0.1"}`, want: `{}`, problems: 2},
	{name: "metadata", status: `{"address":"100.100.100.200"}`, want: `{}`, problems: 1},
	{name: "probes", status: `{"gossip":"10.0.0.9:22","probe_address":"10.244.0.7"}`, want: `{}`},
	{
		name: "further addresses",
		status: `{"other_addresses":["10.0.0.1","10.0.0.9","10.0.0.100","10.96.0.20","fd00:c2::af4:7","::ffff:10.244.0.7",` +
			`"fe80::1%a","0.0.0.0","x"],"external_addresses":["10.244.0.7"],"networks":["1.1.1.1/0","10.244.0.7/24"]}`,
		want: `{}`,
	},
	{name: "copied key", status: `{"network":{"public_key":"` + keyOfW1 + `"}}`, want: `{}`, problems: 1},
	{name: "copied key, other text", status: `{"network":{"public_key":"\n` + keyOfW1[:42] + `F="}}`, want: `{}`},
	{name: "other spellings", status: `{"he_alth":{"verdict":"ready"},"Other-Addresses":["10.244.0.7"]}`, want: `{}`},
	{name: "unreadable number", status: `{"later":1e999}`, want: `{}`},
	{name: "large unknown field", status: `{"later":"` + strings.Repeat("x", 5000) + `"}`, want: `{}`},
	{
		name:   "quantities and names",
		status: `{"allocatable":{"cpu":"many","memory":"1000000Ti","pods":-1},"os":"a\u001bb","unreachable":["../a"]}`,
		want:   `{"allocatable":{"memory":"262144Gi"},"os":"ab"}`,
	},
	{
		name:   "runtime and capabilities",
		status: `{"runtime":{"name":"c\u001bri"},"lacks":{"../a":"b","lease":"` + strings.Repeat("x", 5000) + `"}}`,
		want:   `{"runtime":{"name":"cri"},"lacks":{"lease":"` + strings.Repeat("x", 512) + `"}}`,
	},
}

func TestNodeStatusIsCorrected(t *testing.T) {
	for _, tc := range nodeReports {
		t.Run(tc.name, func(t *testing.T) {
			withReportingNode(t, func(t *testing.T, s *Server) {
				code, got, raw := reportFrom[api.NodeStatus](t, s, cmp.Or(tc.from, behindNAT), reportedNode, tc.status)

				var fields map[string]any
				mustSucceed(t, json.Unmarshal([]byte(raw), &fields))
				delete(fields, "problems")

				want := cmp.Or(tc.want, tc.status)
				if code != 200 || len(got.Problems) != tc.problems ||
					!state.SameJSON(state.Marshal(fields), []byte(want)) {
					t.Errorf("got %d and %s, want 200 and %s with %d problems", code, raw, want, tc.problems)
				}
			})
		})
	}
}

// hostilePodStatus has an excess in each type of field.
var hostilePodStatus = `{"phase":"running","reason":"A\nB","message":"` + strings.Repeat("ä", 50_000) + `",` +
	`"ready_at":"9999-12-31T23:59:59-23:00","fatal":{"log":[` + strings.Repeat(`"x",`, 5000) + `"x"]},` +
	`"containers":{"main":{"state":"odd","restarts":-5,"pid":9223372036854775807},"other":{}}}`

func TestPodStatusIsBounded(t *testing.T) {
	withReportingNode(t, func(t *testing.T, s *Server) {
		code, got, raw := reportFrom[api.PodStatus](t, s, behindNAT, reportedPod, hostilePodStatus)
		if code != 200 || got.Phase != api.PhaseRunning || got.Message == "" || len(raw) > 5000 {
			t.Errorf("got %d and %d bytes, want 200 and a running pod with a short message", code, len(raw))
		}

		checkPodStatus(t, got)
	})
}

func TestReadinessFollowsTheClockOfTheServer(t *testing.T) {
	for name, c := range map[string]struct{ skew, want time.Duration }{
		"slow clock":  {skew: -6 * time.Second},
		"fast clock":  {skew: 4 * time.Minute},
		"short delay": {skew: -100 * time.Millisecond, want: -100 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			withReportingNode(t, func(t *testing.T, s *Server) {
				start := time.Now()
				report := func(readyAt time.Duration) time.Duration {
					status := fmt.Sprintf(`{"ready":true,"ready_at":%q}`, start.Add(readyAt).Format(time.RFC3339Nano))
					_, got, _ := reportFrom[api.PodStatus](t, s, behindNAT, reportedPod, status)

					return got.ReadyAt.Sub(start)
				}

				for i := range 2 {
					if got := report(c.skew); got != c.want {
						t.Errorf("report %d: ready after %s, want %s", i, got, c.want)
					}

					time.Sleep(10 * time.Second)
				}

				if got := report(15 * time.Second); got != 15*time.Second {
					t.Errorf("ready again after %s, want 15s", got)
				}
			})
		})
	}
}

// checkPodStatus checks what readers expect of the status of the pod web.
func checkPodStatus(t *testing.T, got api.PodStatus) {
	t.Helper()

	ip, _ := netip.ParseAddr(got.IP)
	if got.IP != "" && !netip.MustParsePrefix("10.244.1.0/24").Contains(ip) {
		t.Errorf("got the address %q, want one in the subnet of w2", got.IP)
	}

	if !api.PhasePending.MayBecome(got.Phase) || got.Move != nil || strings.ContainsAny(string(got.Reason), " \n\x1b") {
		t.Errorf("got the phase %q, the reason %q and the move %v", got.Phase, got.Reason, got.Move)
	}

	for name, c := range got.Containers {
		isKnownState := slices.Contains([]string{"", "waiting", "running", "exited"}, c.State)
		if name != api.MainContainer || !isKnownState || c.Restarts < 0 {
			t.Errorf("got the container %q with %+v", name, c)
		}
	}

	for _, at := range []time.Time{got.ReadyAt, got.StartedAt, got.EndedAt} {
		if time.Until(at) > 24*time.Hour {
			t.Errorf("got the time %s, want none far in the future", at)
		}
	}
}

// checkNodeStatus checks what readers expect of the status of w2.
func checkNodeStatus(t *testing.T, got api.NodeStatus) {
	t.Helper()

	forbidden := api.ParseNetworks([]string{
		"0.0.0.0/32", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/4", "10.96.0.0/16", "10.244.0.0/16",
		"::/127", "::ffff:0:0/96", "fe80::/10", "fd00:c2::/96",
	})
	gossip, _, _ := strings.Cut(got.Gossip, ":")
	all := slices.Concat([]string{got.Address, got.PublicAddress, gossip}, got.OtherAddresses, got.ExternalAddresses)

	for _, text := range slices.DeleteFunc(all, func(text string) bool { return text == "" }) {
		a, err := netip.ParseAddr(text)
		if err != nil || a.Zone() != "" ||
			slices.ContainsFunc(forbidden, func(p netip.Prefix) bool { return p.Contains(a) }) {
			t.Errorf("got the address %q, want one of a machine", text)
		}
	}

	if slices.Contains(got.OtherAddresses, "10.0.0.1") || got.Network.PublicKey == keyOfW1 {
		t.Errorf("got %+v, want neither the address nor the key of w1", got)
	}

	if got.Health != (api.NodeHealth{}) || got.Off != (api.NodeOff{}) || got.Drain != nil || got.Volumes.Outdated {
		t.Errorf("got %+v, want nothing that others write", got)
	}

	if got.Allocatable.Memory.Bytes() > 1<<48 || got.Allocatable.Pods < 0 {
		t.Errorf("got the resources %+v, want some that can be summed", got.Allocatable)
	}
}

// fuzzStatus checks that any status is refused or passes check, and that a second report changes nothing.
// Otherwise an agent would write forever.
func fuzzStatus[S any](f *testing.F, path string, check func(*testing.T, S)) {
	f.Fuzz(func(t *testing.T, status string) {
		if !json.Valid([]byte(status)) { // it could close the status, and only test the parser
			return
		}

		withReportingNode(t, func(t *testing.T, s *Server) {
			code, got, first := reportFrom[S](t, s, behindNAT, path, status)
			if code >= 500 {
				t.Errorf("got %d, want success or a refusal", code)
			}

			check(t, got)
			time.Sleep(time.Millisecond)

			if _, _, second := reportFrom[S](t, s, behindNAT, path, status); second != first {
				t.Errorf("the second report changed %s to %s", first, second)
			}
		})
	})
}

func FuzzPodStatus(f *testing.F) {
	f.Add(`{"phase":"failed","ip":"10.244.0.7","ended_at":"2999-01-01T00:00:00Z","mo_ve":{"why":"a"},"IP":"127.0.0.1"}`)
	f.Add(`{"phase":"running","ready":true,"ip":"10.244.1.7","reason":"a","ready_at":"2000-01-01T00:00:00+01:00",` +
		`"fatal":{"exit_code":-1,"log":["a"],"b":[]},"containers":{"main":{"state":"exited","restarts":1,"last":{"code":1}}}}`)
	fuzzStatus(f, reportedPod, checkPodStatus)
}

func FuzzNodeStatus(f *testing.F) {
	for _, tc := range nodeReports {
		f.Add(tc.status)
	}

	f.Add(`{"problems":[{"reason":"a","message":"b","c":1}],"network":{"paths":[{"path":"vxlan","nodes":["w1"]}]}}`)
	fuzzStatus(f, reportedNode, checkNodeStatus)
}

// TestNodeCannotPushOutEvents checks that the events of a node leave those of the servers in the ring.
func TestNodeCannotPushOutEvents(t *testing.T) {
	withReportingNode(t, func(t *testing.T, s *Server) {
		s.events.Record(api.Nodes.Ref("", "w2"), api.Event{Reason: api.ReasonRefused})

		for i := range 2 * api.MaxEvents {
			body := fmt.Sprintf(`{"subject":{"kind":"Node","name":"w2"},`+
				`"event":{"reason":"r%d","count":9223372036854775807,"last":"9999-01-01T00:00:00Z"}}`, i)
			wantResponse(t, s, state.Identity{Role: state.RoleNode, Name: "w2"}, "POST", "/v1/events", body, 202, "")
		}

		mustSucceed(t, s.events.Flush(t.Context()))

		_, got := call(s, system, "GET", "/v1/namespaces/default/events/node-w2", "")
		if !strings.Contains(got, string(api.ReasonRefused)) || strings.Contains(got, "9999-") ||
			strings.Contains(got, "92233") {
			t.Errorf("got %s, want the event of the server, and sane times and counts", got)
		}
	})
}
