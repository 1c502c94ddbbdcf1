package command

import (
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// TestDescribeReportsDeniedSections checks that describe reports a section that the token
// may not read, instead of leaving it out.
func TestDescribeReportsDeniedSections(t *testing.T) {
	serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasSuffix(r.URL.Path, "/endpoints"):
			w.WriteHeader(http.StatusForbidden)
			_ = json.NewEncoder(w).Encode(api.Errorf(api.Denied, "token ci may not read endpoints"))
		case strings.HasSuffix(r.URL.Path, "/why"):
			_ = json.NewEncoder(w).Encode(api.Explanation{})
		case strings.HasSuffix(r.URL.Path, "/services/web"):
			_ = json.NewEncoder(w).Encode(&api.Service{
				Kind: "Service",
				Meta: api.Meta{Namespace: "default", Name: "web"},
			})
		default:
			w.WriteHeader(http.StatusNotFound)
		}
	})

	out := ok(t, "describe", "service", "web", "-n", "default")
	if !strings.Contains(out, "not shown: token ci may not read endpoints") {
		t.Errorf("describe does not report the endpoints as not shown:\n%s", out)
	}
}

// TestTeamDescribesItsNamespace checks that describe succeeds without the right to read the events.
func TestTeamDescribesItsNamespace(t *testing.T) {
	serve(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/namespaces/shop") {
			_ = json.NewEncoder(w).Encode(&api.Namespace{Kind: "Namespace", Meta: api.Meta{Name: "shop"}})
			return
		}

		w.WriteHeader(http.StatusForbidden)
		_ = json.NewEncoder(w).Encode(api.Errorf(api.Denied, "token ci has rights only in namespace shop"))
	})

	out := ok(t, "describe", "namespace", "shop")
	if !strings.Contains(out, "not shown: the token may not read events in namespace shop") {
		t.Errorf("describe does not report the events as not shown:\n%s", out)
	}
}

// TestExportReportsDeniedKinds checks that the export of a namespace reports the kinds that the token
// may not read, and prints the others. The namespace itself is only printed for a token that may write it.
func TestExportReportsDeniedKinds(t *testing.T) {
	var isTeam atomic.Bool

	serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/v1/me" && isTeam.Load():
			_ = json.NewEncoder(w).Encode(api.Me{Rules: api.AllRights().In("shop")})
		case r.URL.Path == "/v1/me":
			_ = json.NewEncoder(w).Encode(api.Me{Rules: api.AllRights()})
		case strings.HasSuffix(r.URL.Path, "/secrets"):
			w.WriteHeader(http.StatusForbidden)
			_ = json.NewEncoder(w).Encode(api.Errorf(api.Denied, "token ci may not read secrets"))
		case strings.HasSuffix(r.URL.Path, "/namespaces/shop"):
			_ = json.NewEncoder(w).Encode(&api.Namespace{Kind: "Namespace", Meta: api.Meta{Name: "shop"}})
		default:
			_ = json.NewEncoder(w).Encode(api.List[*api.App]{})
		}
	})

	r := clusterd("", "export", "hcl", "-n", "shop")
	if r.code != 0 || !strings.Contains(r.out, `resource "clusterd_namespace" "shop"`) ||
		r.err != "Left out secrets: token ci may not read secrets\n" {
		t.Errorf("export: got %+v, want everything except the secrets, and a note", r)
	}

	refused(t, "may not read secrets", "export", "hcl", "-n", "shop", "secrets")

	isTeam.Store(true)

	if out := ok(t, "export", "hcl", "-n", "shop"); strings.Contains(out, "clusterd_namespace") {
		t.Errorf("export for a team: got %q, want no namespace", out)
	}
}

// serve starts a server that replaces the cluster.
func serve(t *testing.T, handle http.HandlerFunc) {
	t.Helper()
	server := httptest.NewTLSServer(handle)
	t.Cleanup(server.Close)
	t.Setenv("CLUSTERD_ADDR", server.URL)
	t.Setenv("CLUSTERD_CACERT", string(pem.EncodeToMemory(&pem.Block{
		Type:  "CERTIFICATE",
		Bytes: server.Certificate().Raw,
	})))
	t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
}
