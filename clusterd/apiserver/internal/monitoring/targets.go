package monitoring

import (
	"cmp"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// metaLabel is the prefix of the labels that Prometheus removes after relabeling.
const metaLabel = "__meta_clusterd_"

// metricsPathLabel is the label of an app with the path of its metrics. Labels begin with a letter, so its
// value has no slash at the beginning.
const metricsPathLabel = "metrics_path"

// ScrapeTargets is the response, in the format of http_sd_configs.
type ScrapeTargets []ScrapeTarget

// ScrapeTarget is an address with labels.
type ScrapeTarget struct {
	Targets []string          `json:"targets" doc:"Address as host:port."`
	Labels  map[string]string `json:"labels" doc:"Labels for relabeling, and the path of the metrics."`
}

// ServeTargets answers GET /v1/prometheus/targets in the format of Prometheus' http_sd_configs. After an
// error, Prometheus keeps its last targets.
func (h *Handler) ServeTargets(w http.ResponseWriter, r *httpapi.Request) error {
	q := r.URL.Query()
	if err := httpapi.CheckParameters(q, "role", "through", "stale"); err != nil {
		return err
	}

	through := q.Get("through")
	if through != "" && through != "api" {
		return api.Errorf(api.BadRequest, "through must be api or empty, got %q", through)
	}

	host := ""
	if through == "api" {
		host = r.Host
	}

	role := cmp.Or(q.Get("role"), "pod")
	list := listPodTargets
	plural := map[string]string{"pod": "pods", "node": "nodes", "server": "servers"}[role]
	switch role {
	case "pod":
	case "node": // nodes have no open port, so these are always scraped through the API
		list = func(v *view, _ string) ([]ScrapeTarget, error) { return listNodeTargets(v, r.Host), nil }
	case "server":
		list = listServerTargets
	default:
		return api.Errorf(api.BadRequest, "role must be pod, node or server, got %q", role)
	}

	v, err := h.open(r, plural)
	if err != nil {
		return err
	}

	targets, err := list(v, host)
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, v.snap.Revision, state.Marshal(targets))

	return nil
}

// listPodTargets returns the TCP ports of running pods. They are scraped directly, or through the API at
// host if it is not empty.
func listPodTargets(v *view, host string) ([]ScrapeTarget, error) {
	targets := []ScrapeTarget{}
	pods, err := list[*api.Pod](v, "pods")
	for _, p := range pods {
		if p.Status.Phase != api.PhaseRunning || p.Status.IP == "" {
			continue
		}

		all := p.Spec.Containers()
		for _, container := range sortedKeys(all) {
			for _, port := range sortedKeys(all[container].Ports) {
				number, protocol, _ := strings.Cut(string(all[container].Ports[port]), "/")
				if protocol == "" || protocol == "tcp" {
					targets = append(targets, newPodTarget(p, container, port, number, host))
				}
			}
		}
	}

	return targets, err
}

func newPodTarget(p *api.Pod, container, port, number, host string) ScrapeTarget {
	// With "..", the path of a pod could lead Prometheus to any other path of the API.
	metricsPath := path.Clean("/" + cmp.Or(p.Meta.Labels[metricsPathLabel], "metrics"))
	address := p.Status.IP + ":" + number
	t := ScrapeTarget{
		Targets: []string{address},
		Labels:  map[string]string{"instance": address, "__metrics_path__": metricsPath},
	}
	if host != "" {
		t.Targets[0] = host
		t.Labels["__scheme__"] = "https"
		t.Labels["__metrics_path__"] = "/v1/namespaces/" + p.Meta.Namespace + "/pods/" + p.Meta.Name + "/proxy/" +
			number + metricsPath
	}

	labels := formatLabels("label_", p.Meta.Labels)
	for pair := range slices.Chunk(labels, 2) {
		t.Labels[metaLabel+pair[0]] = pair[1]
	}

	for name, value := range map[string]string{
		"namespace": p.Meta.Namespace,
		"pod":       p.Meta.Name,
		"container": container,
		"port":      port,
		"node":      p.Spec.Node,
		"app":       p.Spec.App,
		"job_name":  p.Spec.Job,
		"revision":  p.Spec.Revision,
		"ready":     strconv.FormatBool(p.Status.Ready),
	} {
		if value != "" {
			t.Labels[metaLabel+name] = value
		}
	}

	return t
}

// listNodeTargets returns the metrics of all nodes that have not left the cluster. They are served by the
// API at host.
func listNodeTargets(v *view, host string) []ScrapeTarget {
	targets := []ScrapeTarget{}
	v.each("nodes", func(o *state.Object) {
		if o.Node != nil && o.Node.Status.Health.Verdict == api.VerdictLeft {
			return
		}

		targets = append(targets, ScrapeTarget{
			Targets: []string{host},
			Labels: map[string]string{
				"instance":         o.Meta.Name,
				"__scheme__":       "https",
				"__metrics_path__": "/v1/nodes/" + o.Meta.Name + "/metrics",
				metaLabel + "node": o.Meta.Name,
			},
		})
	})

	return targets
}

// listServerTargets returns the metrics of each server, which only the server itself has.
func listServerTargets(v *view, _ string) ([]ScrapeTarget, error) {
	targets := []ScrapeTarget{}
	servers, err := list[*api.Server](v, "servers")
	for _, s := range servers {
		targets = append(targets, ScrapeTarget{
			Targets: []string{s.Spec.Address},
			Labels: map[string]string{
				"instance":           s.Meta.Name,
				"__scheme__":         "https",
				metaLabel + "server": s.Meta.Name,
			},
		})
	}

	return targets, err
}
