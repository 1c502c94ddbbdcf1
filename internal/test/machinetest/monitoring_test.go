//go:build linux

package machinetest

import (
	"encoding/json"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestMonitoring follows the guide "Monitoring" with Debian's Prometheus. It checks that Prometheus finds a new
// pod, that every panel of the dashboard has data, and that joins as in dashboards for Kubernetes work.
func TestMonitoring(t *testing.T) {
	t.Parallel()

	testkit.Require(t, installed.Programs)

	c := startClusterWith(t, "monitor", 1, 1)
	c.loadAs(t, "1.0", "nginx:1.27")
	dir := t.TempDir()

	// The first block shows top apps after a week.
	guide := guidetest.Blocks(t, testkit.Path("docs/guides/monitoring.md"))[1:]
	s := guidetest.NewSession(t, append(guideEnv(t, c.name), c.env...)...)
	s.Follow(t, append(guide[:2:2], guidetest.Block{Language: "sh", Text: "cp token ca.crt " + dir}))
	p := startPrometheus(t, c, dir)
	testkit.Eventually(t, "Prometheus scrapes the server, the node and the objects", func() bool {
		return len(p.query(t, "up == 1")) == 3
	})

	// Some panels need a volume, or a memory limit.
	const settings = "  memory  = \"64Mi\"\n  mounts  = { \"/data\" = { volume = clusterd_volume.data.name } }\n"

	demo := strings.Replace(guide[2].Text, "  ports ", settings+"  ports ", 1) + `
resource "clusterd_volume" "data" {
  name                = "data"
  size                = "16Mi"
  deletion_protection = false
}
`
	s.Follow(t, []guidetest.Block{
		{Language: "hcl", Text: "# demo.tf\n" + demo},
		{Language: "sh", Text: "terraform apply\n"},
	})
	took := measureWait(t, "Prometheus scrapes the new pod", func() bool {
		return len(p.query(t, `demo_orders_total{job="default/demo",namespace="default",container="main"} == 42`)) == 1
	})
	t.Logf("Prometheus has the metrics of the new pod %s after the apply", took.Round(100*time.Millisecond))

	expressions := readDashboard(t)
	for _, join := range []string{
		`sum by (namespace, pod, container) (rate(container_cpu_usage_seconds_total{image!="",container="main"}[1m])) * on (namespace, pod) group_left (node) max by (namespace, pod, node) (kube_pod_info{node!=""})`,
		`container_memory_working_set_bytes / on (namespace, pod, container) kube_pod_container_resource_limits{resource="memory"}`,
		`sum by (namespace) (kube_pod_container_resource_requests{resource="cpu"} * on (namespace, pod) group_left () (kube_pod_status_phase{phase="Running"} == 1))`,
		`label_replace(kube_pod_owner{owner_kind="ReplicaSet"}, "replicaset", "$1", "owner_name", "(.*)") * on (namespace, replicaset) group_left () kube_replicaset_owner{owner_kind="Deployment"}`,
		`sum by (pod) (rate(container_network_receive_bytes_total{pod!=""}[1m]))`,
		`sum(container_memory_working_set_bytes{image!=""}) / sum(machine_memory_bytes)`,
	} {
		expressions[join] = join
	}

	for title, expression := range expressions {
		testkit.Eventually(t, title+" has data: "+expression, func() bool {
			return len(p.query(t, expression)) > 0
		})
	}

	p.checkRules(t)
}

// startInBackground starts a program, and stops it at the end of the test.
func startInBackground(t *testing.T, dir, program string, args ...string) {
	t.Helper()

	output, err := os.Create(filepath.Join(dir, program+".log"))
	if err != nil {
		t.Fatal(err)
	}

	cmd := installed.Command("", program, args...)

	cmd.Dir = dir
	cmd.Stdout = output
	cmd.Stderr = output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait() // ends with the signal
		output.Close()

		if b, err := os.ReadFile(output.Name()); err == nil && t.Failed() {
			t.Logf("%s printed\n%s", program, b)
		}
	})
}

// prometheus is a running Prometheus.
type prometheus struct{ url string }

// startPrometheus starts Prometheus with the configuration in examples/monitoring, but shorter intervals. dir has the
// token and the certificate authority.
func startPrometheus(t *testing.T, c *cluster, dir string) prometheus {
	t.Helper()

	examples := testkit.Path("examples/monitoring")
	for _, args := range [][]string{{"check", "rules", "rules.yml"}, {"test", "rules", "rules_test.yml"}} {
		cmd := installed.Command("", "promtool", args...)
		cmd.Dir = examples
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}

	if err := os.CopyFS(dir, os.DirFS(examples)); err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(dir, "prometheus.yml")

	config, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	server, _, _ := strings.Cut(strings.TrimPrefix(c.clientEnv()["CLUSTERD_ADDR"], "https://"), ",")

	short := strings.NewReplacer(
		"SERVER", server,
		"scrape_interval: 15s", "scrape_interval: 1s\n  evaluation_interval: 1s",
		"refresh_interval: 10s", "refresh_interval: 2s",
	)
	if err := os.WriteFile(path, []byte(short.Replace(string(config))), 0o600); err != nil {
		t.Fatal(err)
	}

	address := testkit.FreeAddress(t)
	startInBackground(t, dir, "prometheus",
		"--config.file="+path,
		"--storage.tsdb.path="+filepath.Join(dir, "data"),
		"--web.listen-address="+address)

	p := prometheus{"http://" + address}
	testkit.Eventually(t, "Prometheus starts", func() bool {
		resp, err := http.Get(p.url + "/-/ready")
		if err != nil {
			return false
		}

		resp.Body.Close()

		return resp.StatusCode == http.StatusOK
	})

	return p
}

// get reads a response of the API of Prometheus.
func (p prometheus) get(t *testing.T, path string, data any) {
	t.Helper()

	resp, err := http.Get(p.url + path)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	out := struct {
		Error string
		Data  any
	}{Data: data}
	if err := json.NewDecoder(resp.Body).Decode(&out); err != nil || out.Error != "" {
		t.Fatalf("%s: %v %s", path, err, out.Error)
	}
}

// query returns the samples of an expression.
func (p prometheus) query(t *testing.T, expression string) []any {
	t.Helper()

	var data struct{ Result []any }
	p.get(t, "/api/v1/query?query="+url.QueryEscape(expression), &data)

	return data.Result
}

// checkRules checks that Prometheus can evaluate all rules with the metrics of the cluster.
func (p prometheus) checkRules(t *testing.T) {
	t.Helper()

	type rule struct{ Name, Health, LastError, State string }

	var data struct{ Groups []struct{ Rules []rule } }

	testkit.Eventually(t, "Prometheus has evaluated all rules", func() bool {
		p.get(t, "/api/v1/rules", &data)

		if len(data.Groups) != 1 || len(data.Groups[0].Rules) < 13 {
			t.Fatalf("Prometheus has the rules %+v, want one group of at least 13", data.Groups)
		}

		return !slices.ContainsFunc(data.Groups[0].Rules, func(r rule) bool { return r.Health == "unknown" })
	})

	for _, r := range data.Groups[0].Rules {
		if r.Health != "ok" || r.State == "firing" {
			t.Errorf("rule %s is %s and %s in a healthy cluster: %s", r.Name, r.Health, r.State, r.LastError)
		}
	}
}

// readDashboard returns the expressions of the dashboard by title, for all namespaces.
func readDashboard(t *testing.T) map[string]string {
	t.Helper()

	b, err := os.ReadFile(testkit.Path("examples/monitoring/dashboard.json"))
	if err != nil {
		t.Fatal(err)
	}

	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ RefID, Expr string }
		}
	}
	if err := json.Unmarshal(b, &dashboard); err != nil || len(dashboard.Panels) == 0 {
		t.Fatalf("the dashboard has no panels: %v", err)
	}

	variables := strings.NewReplacer("$namespace", ".*", "$__rate_interval", "1m")

	expressions := map[string]string{}
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			expressions[panel.Title+" "+target.RefID] = variables.Replace(target.Expr)
		}
	}

	return expressions
}
