package console

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// The summaries have what the pages show of all objects at once. A page reads the whole object when it
// shows one.

// summary has the fields that all kinds have.
type summary struct {
	UID       string            `json:"uid"`
	Namespace string            `json:"namespace,omitempty"`
	Name      string            `json:"name"`
	Labels    map[string]string `json:"labels,omitempty"`
	CreatedAt time.Time         `json:"created_at"`
	Deleting  bool              `json:"deleting,omitempty"`
	Origin    *api.Origin       `json:"origin,omitempty"`
	WrittenBy string            `json:"written_by,omitempty"`
	WrittenAt time.Time         `json:"written_at,omitzero"`
	Reason    api.Reason        `json:"reason,omitempty"`
	Message   string            `json:"message,omitempty"`
}

func newSummary(m *api.Meta, reason api.Reason, text string) summary {
	return summary{
		UID:       m.UID,
		Namespace: m.Namespace,
		Name:      m.Name,
		Labels:    m.Labels,
		CreatedAt: m.CreatedAt,
		Deleting:  m.IsDeleting(),
		Origin:    m.Origin,
		WrittenBy: m.WrittenBy,
		WrittenAt: m.WrittenAt,
		Reason:    reason,
		Message:   text,
	}
}

type serverSummary struct {
	summary
	Snapshots api.SnapshotStatus `json:"snapshots"`
}

func summarizeServer(s *api.Server) any {
	return serverSummary{summary: newSummary(&s.Meta, "", s.Status.Message), Snapshots: s.Status.Snapshots}
}

type appSummary struct {
	summary
	Image    string         `json:"image"`
	Desired  int            `json:"desired"`
	Ready    int            `json:"ready"`
	Updated  int            `json:"updated"`
	Stateful bool           `json:"stateful,omitempty"`
	Rollout  rolloutSummary `json:"rollout"`
	Previous string         `json:"previous_image,omitempty"` // of the rollout before
	Uses     []string       `json:"uses,omitempty"`           // such as config/nginx and secret/db

	Primary      string `json:"primary,omitempty"` // a member, such as db-1
	LacksPrimary bool   `json:"lacks_primary,omitempty"`
}

type rolloutSummary struct {
	Number    int64            `json:"number"`
	Revision  string           `json:"revision"`
	Phase     api.RolloutPhase `json:"phase"`
	Wave      int              `json:"wave,omitempty"`
	Waves     int              `json:"waves,omitempty"`
	StartedAt time.Time        `json:"started_at,omitzero"`
	EndedAt   time.Time        `json:"ended_at,omitzero"`
	HeldSince time.Time        `json:"held_since,omitzero"`
	Origin    *api.Origin      `json:"origin,omitempty"`
}

func summarizeApp(app *api.App) any {
	status := &app.Status

	previousImage := ""
	if len(status.History) > 0 {
		previousImage = status.History[0].Image
	}

	return appSummary{
		summary:  newSummary(&app.Meta, status.Reason, status.Message),
		Image:    app.Spec.Image,
		Desired:  api.Desired(app),
		Ready:    status.Ready,
		Updated:  status.Updated,
		Stateful: app.Spec.Stateful != nil,
		Rollout: rolloutSummary{
			Number:    status.Rollout.Number,
			Revision:  status.Rollout.Revision,
			Phase:     status.Rollout.Phase,
			Wave:      status.Rollout.Wave,
			Waves:     status.Rollout.Waves,
			StartedAt: status.Rollout.StartedAt,
			EndedAt:   status.Rollout.EndedAt,
			HeldSince: status.Rollout.HeldSince,
			Origin:    status.Rollout.Origin,
		},
		Previous:     previousImage,
		Uses:         slices.Sorted(maps.Keys(app.Spec.UsedContents())),
		Primary:      status.Primary,
		LacksPrimary: status.LacksPrimary,
	}
}

type jobSummary struct {
	summary
	Image    string    `json:"image"`
	Schedule string    `json:"schedule,omitempty"`
	Next     time.Time `json:"next,omitzero"`
	Last     *api.Run  `json:"last,omitempty"`
	Uses     []string  `json:"uses,omitempty"` // such as config/nginx and secret/db
}

func summarizeJob(j *api.Job) any {
	s := jobSummary{
		summary:  newSummary(&j.Meta, j.Status.Reason, j.Status.Message),
		Image:    j.Spec.Image,
		Schedule: j.Spec.Schedule,
		Uses:     slices.Sorted(maps.Keys(j.Spec.UsedContents())),
	}

	if !api.Deref(j.Spec.Suspend) {
		s.Next = j.Status.Next
	}

	if last := j.Status.LastRun(); last.Phase != "" {
		// Each tab gets the summaries of all jobs, so the large fields are left out.
		last.Pods = nil
		last.FailedPods = nil
		last.Cause = nil
		last.Contents = nil
		s.Last = &last
	}

	return s
}

type serviceSummary struct {
	summary
	App        string                     `json:"app"`
	Apps       []string                   `json:"apps,omitempty"` // also has App
	ResolvesTo []string                   `json:"resolves_to,omitempty"`
	IP         string                     `json:"ip"`
	Ports      map[string]api.ServicePort `json:"ports"`
	AllPorts   bool                       `json:"all_ports,omitempty"`
	Endpoints  int                        `json:"endpoints"`
	External   api.ExternalStatus         `json:"external,omitzero"`
}

func summarizeService(s *api.Service) any {
	return serviceSummary{
		summary:    newSummary(&s.Meta, s.Status.Reason, s.Status.Message),
		App:        s.Spec.App,
		Apps:       s.Spec.ListApps(),
		ResolvesTo: s.Spec.ResolvesTo,
		IP:         s.Effective.IP,
		Ports:      s.Effective.Ports,
		AllPorts:   api.Deref(s.Effective.AllPorts),
		Endpoints:  s.Status.Endpoints,
		External:   s.Status.External,
	}
}

type routeSummary struct {
	summary
	Hosts       []string          `json:"hosts"`
	Services    []string          `json:"services"`
	URLs        map[string]string `json:"urls,omitempty"` // by service
	Certificate *api.Certificate  `json:"certificate,omitempty"`
}

func summarizeRoute(r *api.Route) any {
	s := routeSummary{
		summary:  newSummary(&r.Meta, r.Status.Reason, r.Status.Message),
		Hosts:    r.Spec.Hosts,
		Services: r.Effective.ServiceNames(),
		URLs:     listURLs(r.Effective),
	}
	if r.Status.Certificate.IsIssued() {
		s.Certificate = r.Status.Certificate
	}

	return s
}

// listURLs returns the shortest URL at which each service of a route answers a browser. Wildcard hosts and rules
// with conditions or a pattern have none.
func listURLs(route api.RouteSpec) map[string]string {
	base := route.URL()
	if strings.Contains(base, "*") {
		return nil
	}

	urls := map[string]string{}

	for _, rule := range route.Rules() {
		if rule.When != nil || rule.Pattern != "" {
			continue
		}

		url := base + rule.Path
		if rule.Path == "/" {
			url = base
		}

		// The rules come in random order. URLs of equal length are compared as text, so that the result is stable.
		for service := range rule.Weights() {
			other, exists := urls[service]
			if !exists || cmp.Or(cmp.Compare(len(url), len(other)), cmp.Compare(url, other)) < 0 {
				urls[service] = url
			}
		}
	}

	return urls
}

type volumeSummary struct {
	summary
	Phase  api.VolumePhase `json:"phase"`
	Node   string          `json:"node,omitempty"`
	UsedBy []string        `json:"used_by,omitempty"`

	Size         int64  `json:"size"`                   // in bytes
	DeclaredSize int64  `json:"declared_size"`          // more than Size while the volume waits to grow
	Usage        string `json:"usage,omitempty"`        // such as "67% of inodes"; empty if it is not measured
	UsedPercent  int    `json:"used_percent,omitempty"` // the number in Usage

	HasBackup  bool      `json:"has_backup,omitempty"`
	BackedUpAt time.Time `json:"backed_up_at,omitzero"`
}

func summarizeVolume(v *api.Volume) any {
	return volumeSummary{
		summary: newSummary(&v.Meta, v.Status.Reason, v.Status.Message),
		Phase:   v.Status.Phase,
		Node:    v.Status.Node,
		UsedBy:  v.Status.UsedBy,

		Size:         api.VolumeSize(v).Bytes(),
		DeclaredSize: v.Effective.Size.Bytes(),
		Usage:        v.Status.Data.DescribeUsage(),
		UsedPercent:  max(v.Status.Data.SpacePercent, v.Status.Data.InodesPercent),

		HasBackup:  v.Effective.Backup.IsEnabled(),
		BackedUpAt: v.Status.Backup.LastGood.Time,
	}
}

type imageSummary struct {
	summary
	Image    string    `json:"image"` // without tag and digest
	Digest   string    `json:"digest"`
	Tags     []string  `json:"tags,omitempty"`
	Shared   bool      `json:"shared,omitempty"`
	Size     int64     `json:"size"` // bytes
	State    string    `json:"state"`
	Nodes    []string  `json:"nodes,omitempty"`
	UsedBy   []string  `json:"used_by,omitempty"`
	LoadedAt time.Time `json:"loaded_at"`
}

func summarizeImage(i *api.Image) any {
	return imageSummary{
		summary:  newSummary(&i.Meta, "", ""),
		Image:    i.Spec.Name(),
		Digest:   api.ShortDigest(i.Spec.Digest),
		Tags:     i.Spec.Tags,
		Shared:   i.Spec.Shared,
		Size:     i.Spec.Size,
		State:    i.Status.Describe(),
		Nodes:    i.Status.Nodes,
		UsedBy:   i.Status.UsedBy,
		LoadedAt: i.Spec.LoadedAt,
	}
}

type namespaceSummary struct {
	summary
	Description string `json:"description,omitempty"`
}

func summarizeNamespace(n *api.Namespace) any {
	return namespaceSummary{summary: newSummary(&n.Meta, "", n.Status.Message), Description: n.Spec.Description}
}

type nodeSummary struct {
	summary
	Verdict  api.Verdict      `json:"verdict"`
	Since    time.Time        `json:"since,omitzero"`
	Cordoned bool             `json:"cordoned,omitempty"`
	Drain    *api.DrainStatus `json:"drain,omitempty"`
	Address  string           `json:"address,omitempty"`
	Version  string           `json:"version,omitempty"`
	CPU      int64            `json:"cpu"`    // for pods, in thousandths of a core
	Memory   int64            `json:"memory"` // for pods, in bytes
	Pods     int              `json:"pods"`   // limit
	Devices  api.Devices      `json:"devices,omitempty"`
}

func summarizeNode(n *api.Node) any {
	health := n.Status.Health
	allocatable := n.Status.Allocatable

	return nodeSummary{
		summary:  newSummary(&n.Meta, health.Reason, health.Message),
		Verdict:  health.Verdict,
		Since:    health.Since,
		Cordoned: n.Spec.Cordoned,
		Drain:    n.Status.Drain,
		Address:  n.Status.Address,
		Version:  n.Status.Version,
		CPU:      allocatable.CPU.Milli(),
		Memory:   allocatable.Memory.Bytes(),
		Pods:     allocatable.Pods,
		Devices:  n.Status.Devices,
	}
}

type poolSummary struct {
	summary
	Ready     int `json:"ready"`
	Needed    int `json:"needed"`
	Removable int `json:"removable"`
	MaxNodes  int `json:"max_nodes"`
}

func summarizePool(p *api.NodePool) any {
	return poolSummary{
		summary:   newSummary(&p.Meta, "", ""),
		Ready:     p.Status.Ready,
		Needed:    p.Status.Needed,
		Removable: len(p.Status.Removable),
		MaxNodes:  p.Spec.MaxNodes,
	}
}

// summarizePod returns an array instead of an object, because there are many pods.
// web/lib/cluster.js reads the elements in this order.
func summarizePod(p *api.Pod) any {
	cpu, memory := p.Spec.Requests()

	row := []any{
		p.Meta.UID,
		p.Meta.Namespace,
		p.Meta.Name,
		p.Spec.App,
		p.Spec.Job,
		p.Spec.Node,
		explain.PodState(p),
		p.Status.Reason,
		p.Spec.Revision,
		p.Meta.CreatedAt.Unix(),
		p.Status.Restarts(),
		cpu,    // requested, in thousandths of a core
		memory, // requested, in bytes
		p.Status.Phase.HasEnded(),
		hasStarted(p),
		isRunning(p),
	}
	if len(p.Spec.Devices) > 0 {
		row = append(row, p.Spec.Devices)
	}

	return row
}

// hasStarted reports whether a container of a brief pod may have run, so that the pod may have a log.
func hasStarted(p *api.Pod) bool {
	status := &p.Status
	if status.Phase == api.PhaseRunning || status.Restarts() > 0 {
		return true
	}

	lacksImage := status.Reason == api.ReasonImageUnavailable || status.Reason == api.ReasonPulling

	return p.Spec.Node != "" && status.Phase != api.PhasePending && !lacksImage
}

// isRunning reports whether the main container of a brief pod runs, so that a shell can be opened in it.
func isRunning(p *api.Pod) bool {
	isBetweenRuns := slices.Contains([]api.Reason{
		api.ReasonRestarting, api.ReasonCrashLoop, api.ReasonOutOfMemory, api.ReasonCannotStart,
	}, p.Status.Reason)

	return p.Status.Ready || p.Status.Phase == api.PhaseRunning && !isBetweenRuns
}
