package console

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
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

type appSummary struct {
	summary
	Image    string         `json:"image"`
	Desired  int            `json:"desired"`
	Ready    int            `json:"ready"`
	Updated  int            `json:"updated"`
	Stateful bool           `json:"stateful,omitempty"`
	Rollout  rolloutSummary `json:"rollout"`
	Previous string         `json:"previous_image,omitempty"` // of the rollout before

	// The last change failed, and the previous version was restored.
	RolledBack bool `json:"rolled_back,omitempty"`
}

type rolloutSummary struct {
	Number    int64            `json:"number"`
	Revision  string           `json:"revision"`
	Phase     api.RolloutPhase `json:"phase"`
	StartedAt time.Time        `json:"started_at,omitzero"`
	EndedAt   time.Time        `json:"ended_at,omitzero"`
	HeldSince time.Time        `json:"held_since,omitzero"`
	Origin    *api.Origin      `json:"origin,omitempty"`
}

func summarizeApp(a *api.App) any {
	st := &a.Status
	s := appSummary{
		summary:  newSummary(&a.Meta, st.Reason, st.Message),
		Image:    a.Spec.Image,
		Desired:  api.Desired(a),
		Ready:    st.Ready,
		Updated:  st.Updated,
		Stateful: a.Spec.Stateful != nil,
		Rollout: rolloutSummary{
			st.Rollout.Number, st.Rollout.Revision, st.Rollout.Phase, st.Rollout.StartedAt, st.Rollout.EndedAt,
			st.Rollout.HeldSince, st.Rollout.Origin,
		},
	}
	s.RolledBack = st.HasRolledBack()
	if len(st.History) > 0 {
		s.Previous = st.History[0].Image
	}

	return s
}

type jobSummary struct {
	summary
	Image    string    `json:"image"`
	Schedule string    `json:"schedule,omitempty"`
	Next     time.Time `json:"next,omitzero"`
	Last     *api.Run  `json:"last,omitempty"`
}

func summarizeJob(j *api.Job) any {
	s := jobSummary{
		summary:  newSummary(&j.Meta, j.Status.Reason, j.Status.Message),
		Image:    j.Spec.Image,
		Schedule: j.Spec.Schedule,
		Next:     j.Status.Next,
	}
	if len(j.Status.Runs) > 0 {
		last := j.Status.Runs[0]
		last.Pods = nil
		last.FailedPods = nil
		last.Cause = nil
		s.Last = &last
	}

	return s
}

type serviceSummary struct {
	summary
	App       string                     `json:"app"`
	IP        string                     `json:"ip"`
	Ports     map[string]api.ServicePort `json:"ports"`
	Endpoints int                        `json:"endpoints"`
	External  api.ExternalStatus         `json:"external,omitzero"`
}

func summarizeService(s *api.Service) any {
	return serviceSummary{
		newSummary(&s.Meta, s.Status.Reason, s.Status.Message),
		s.Spec.App,
		s.Effective.IP,
		s.Effective.Ports,
		s.Status.Endpoints,
		s.Status.External,
	}
}

type routeSummary struct {
	summary
	Hosts       []string         `json:"hosts"`
	Services    []string         `json:"services"`
	Certificate *api.Certificate `json:"certificate,omitempty"`
}

func summarizeRoute(r *api.Route) any {
	return routeSummary{
		newSummary(&r.Meta, r.Status.Reason, r.Status.Message),
		r.Spec.Hosts,
		r.Effective.ServiceNames(),
		r.Status.Certificate,
	}
}

type volumeSummary struct {
	summary
	Phase  api.VolumePhase `json:"phase"`
	Node   string          `json:"node,omitempty"`
	Size   int64           `json:"size"` // bytes
	UsedBy []string        `json:"used_by,omitempty"`
}

func summarizeVolume(v *api.Volume) any {
	return volumeSummary{
		newSummary(&v.Meta, v.Status.Reason, v.Status.Message),
		v.Status.Phase,
		v.Status.Node,
		v.Effective.Size.Bytes(),
		v.Status.UsedBy,
	}
}

type namespaceSummary struct {
	summary
	Description string `json:"description,omitempty"`
}

func summarizeNamespace(n *api.Namespace) any {
	return namespaceSummary{newSummary(&n.Meta, "", n.Status.Message), n.Spec.Description}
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
}

func summarizeNode(n *api.Node) any {
	h := n.Status.Health
	room := n.Status.Allocatable

	return nodeSummary{
		newSummary(&n.Meta, h.Reason, h.Message),
		h.Verdict,
		h.Since,
		n.Spec.Cordoned,
		n.Status.Drain,
		n.Status.Address,
		n.Status.Version,
		room.CPU.Milli(),
		room.Memory.Bytes(),
		room.Pods,
	}
}

// Pod states, as the pages colour them.
const (
	podPending  = "pending"
	podStarting = "starting"
	podReady    = "ready"
	podDraining = "draining"
	podFailing  = "failing"
	podEnded    = "ended"
)

// summarizePod returns an array instead of an object, because there are many pods: UID, namespace,
// name, app, job, node, state, reason, revision, time of creation in seconds, restarts, requested CPU
// in thousandths of a core, requested memory in bytes.
func summarizePod(p *api.Pod) any {
	cpu, memory := p.Spec.Requests()

	return []any{
		p.Meta.UID, p.Meta.Namespace, p.Meta.Name, p.Spec.App, p.Spec.Job, p.Spec.Node, getPodState(p),
		p.Status.Reason, p.Spec.Revision,
		p.Meta.CreatedAt.Unix(), p.Status.Restarts(), cpu, memory,
	}
}

func getPodState(p *api.Pod) string {
	switch p.Status.Phase {
	case api.PhaseSucceeded:
		return podEnded
	case api.PhaseFailed, api.PhaseLost:
		return podFailing
	case api.PhaseStopping:
		return podDraining
	}

	switch p.Status.Reason {
	case api.ReasonCrashLoop, api.ReasonOutOfMemory, api.ReasonCannotStart, api.ReasonImageUnavailable,
		api.ReasonPullRefused,
		api.ReasonNodeDead, api.ReasonNodeSilent, api.ReasonDiskUsage, api.ReasonUnkillable, api.Unreachable:
		return podFailing
	case api.ReasonUnhealthy:
		if p.Status.Restarts() > 0 { // before that, it may only need more time to start
			return podFailing
		}
	}

	switch {
	case p.Status.Ready:
		return podReady
	case p.Spec.Node == "":
		return podPending
	}

	return podStarting
}
