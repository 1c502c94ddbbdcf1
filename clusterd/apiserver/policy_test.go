package apiserver

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestPodSecurity checks that each setting that needs a privilege is refused with an error at its field,
// and accepted when the namespace allows it.
func TestPodSecurity(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		set := func(allow string) {
			t.Helper()

			code, got := call(s, system, "PUT", "/v1/namespaces/default", `{"spec":{"allow":`+allow+`}}`)
			if code >= 300 {
				t.Fatalf("set allow = %s: got %d %s, want success", allow, code, got)
			}
		}
		for _, one := range []struct{ spec, path, allow string }{
			{`"security":{"privileged":true}`, "spec.security.privileged", `{"privileged":true}`},
			{`"security":{"seccomp":"unconfined"}`, "spec.security.seccomp", `{"privileged":true}`},
			{`"security":{"apparmor":"unconfined"}`, "spec.security.apparmor", `{"privileged":true}`},
			{`"security":{"add":["CHOWN","CAP_NET_ADMIN"]}`, "spec.security.add[1]", `{"capabilities":["NET_ADMIN"]}`},
			{`"security":{"devices":["/dev/fuse"]}`, "spec.security.devices[0]", `{"devices":["/dev/fuse"]}`},
			{`"host_network":true`, "spec.host_network", `{"host_network":true}`},
			{
				`"sysctls":{"net.ipv4.tcp_syncookies":"1","net.core.somaxconn":"1024"}`,
				`spec.sysctls[\"net.core.somaxconn\"]`,
				`{"sysctls":["net.core.*"]}`,
			},
			{
				`"ulimits":{"nofile":"1000000","memlock":"-1","rtprio":"99"}`,
				"spec.ulimits.rtprio",
				`{"capabilities":["SYS_NICE"]}`,
			},
			{
				`"mounts":{"/logs":{"host":"/var/log/web"}}`,
				`spec.mounts[\"/logs\"].host`,
				`{"host_paths":["/var/log"]}`,
			},
			{
				`"sidecars":{"log":{"image":"log:1","security":{"privileged":true}}}`,
				"spec.sidecars.log.security.privileged",
				`{"privileged":true}`,
			},
			{
				`"init":[{"name":"log","mounts":{"/logs":{"host":"/var/logs"}}}]`,
				`spec.init[0].mounts[\"/logs\"].host`,
				`{"host_paths":["/var/logs"]}`,
			},
		} {
			set(`{"host_paths":["/var/lib"]}`)
			write := func() (int, string) {
				return call(s, system, "PUT", "/v1/namespaces/default/apps/web?dry_run=true",
					`{"spec":{"image":"nginx:1",`+one.spec+`}}`)
			}

			code, got := write()
			if code != 422 || !strings.Contains(got, `"path":"`+one.path+`"`) ||
				!strings.Contains(got, `namespace \"default\" does not allow `) ||
				!strings.Contains(got, "set allow = {") {
				t.Errorf("%s: got %d %s, want 422 and the missing privilege", one.spec, code, got)
			}

			set(one.allow)

			if code, got := write(); code >= 300 {
				t.Errorf("%s with %s: got %d %s, want success", one.spec, one.allow, code, got)
			}
		}

		service := func() (int, string) {
			return call(s, system, "PUT", "/v1/namespaces/default/services/web",
				`{"spec":{"app":"web","ports":{"http":{"port":80,"node_port":30080}}}}`)
		}
		set(`{"node_ports":false}`)

		if code, got := service(); code != 422 || !strings.Contains(got, `"path":"spec.ports.http.node_port"`) {
			t.Errorf("node port with node_ports = false: got %d %s, want 422", code, got)
		}

		set(`{}`)

		if code, got := service(); code >= 300 {
			t.Errorf("node port by default: got %d %s, want success", code, got)
		}

		pod := &api.Pod{Meta: api.Meta{Namespace: "default", Name: "own"}}
		pod.Spec.Container = api.Container{Image: "nginx:1"}

		pod.Spec.HostNetwork = new(true)
		user := client.InProcess(s.InProcess(state.Identity{Role: state.RoleUser, Name: "ada"}))
		if _, err := client.Of(user, api.Pods).Create(t.Context(), pod); !api.Is(err, api.Invalid) {
			t.Errorf("pod with host_network that a user creates: got %v, want it refused", err)
		}
	})
}

// TestWaysToRootAreRefused checks that allow.root = false refuses each setting that leads to root, with one error
// at the field that the team has written.
func TestWaysToRootAreRefused(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNamespace(t, c, "shop", api.NamespaceSpec{Allow: &api.Allow{Root: new(false), Privileged: new(true)}})

		for field, security := range map[string]string{
			"user":              `{"user":"0:7"}`,
			"no_new_privileges": `{"no_new_privileges":false}`,
			"privileged":        `{"privileged":true}`,
			"add[1]":            `{"user":"7","add":["NET_BIND_SERVICE","CAP_SETUID"]}`,
		} {
			code, got := call(s, system, "PUT", "/v1/namespaces/shop/apps/web?dry_run=true",
				`{"spec":{"image":"nginx:1","security":`+security+`}}`)
			if code != 422 || strings.Count(got, `"path":`) != 1 ||
				!strings.Contains(got, `"path":"spec.security.`+field+`"`) || !strings.Contains(got, "root = true") {
				t.Errorf("%s: got %d %s, want one error at %s", security, code, got, field)
			}
		}
	})
}

func TestDefaultCapabilitiesNeedAllowWithoutRoot(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		allow := &api.Allow{Root: new(false), Capabilities: []string{"CHOWN"}}
		makeNamespace(t, c, "shop", api.NamespaceSpec{Allow: allow})

		for _, name := range api.DefaultCapabilities {
			want := 422
			if name == "NET_BIND_SERVICE" || name == "CHOWN" {
				want = 201
			}

			spec := `{"spec":{"image":"nginx:1","security":{"user":"7","add":["` + name + `"]}}}`
			if code, got := call(s, system, "PUT", "/v1/namespaces/shop/apps/web?dry_run=true", spec); code != want {
				t.Errorf("%s: got %d %s, want %d", name, code, got, want)
			}
		}
	})
}
