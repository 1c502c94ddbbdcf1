package api

import (
	"cmp"
	"fmt"
	"time"
)

// MainContainer is the name of the main container of each pod.
const MainContainer = "main"

// Pods are instances of apps and jobs.
var Pods = &Kind[*Pod]{
	Name:    "Pod",
	Plural:  "pods",
	Aliases: []string{"pod", "po"},
	Scope:   Namespaced,
	Derived: true,
	TwoStep: true,
	Parts:   []string{"move"},
	Doc:     "One instance of an app or job: containers that share a network on one node.",
	Indexes: map[string]func(*Pod) string{
		"node":   func(p *Pod) string { return p.Spec.Node },
		"app":    func(p *Pod) string { return p.Spec.App },
		"job":    func(p *Pod) string { return p.Spec.Job },
		"driver": func(p *Pod) string { return Deref(p.Spec.Driver).Name },

		OneOffIndex: indexOneOff,
	},
	Columns: []Column[*Pod]{
		{Name: "READY", Of: readyColumn},
		{Name: "PHASE", Of: phaseColumn},
		{Name: "RESTARTS", Of: func(p *Pod) string { return fmt.Sprint(p.Status.Restarts()) }},
		{Name: "NODE", Of: func(p *Pod) string { return dash(p.Spec.Node) }},
		{Name: "IP", Of: func(p *Pod) string { return dash(p.Status.IP) }},
		{Name: "REVISION", Wide: true, Of: func(p *Pod) string { return p.Spec.Revision }},
		{Name: "IMAGE", Wide: true, Of: func(p *Pod) string { return ShortImage(p.Spec.Image) }},
		{Name: "AGE", Of: func(p *Pod) string { return Age(p.Meta.CreatedAt) }},
		{Name: "MESSAGE", Wide: true, Of: func(p *Pod) string { return p.Status.Message }},
	},
}

// Pod is one instance of an app or job. It stays on one node.
type Pod Derived[PodSpec, PodStatus]

// PodSpec is written by the controller of its owner, except Node and Lender, which the scheduler writes
// once.
type PodSpec struct {
	PodTemplate
	App         string            `json:"app,omitempty" doc:"App of the pod."`
	Job         string            `json:"job,omitempty" doc:"Job of the pod."`
	Run         string            `json:"run,omitempty" doc:"Run of the job."`
	Revision    string            `json:"revision,omitempty" doc:"Revision of the app from which the template is."`
	Contents    map[string]string `json:"contents,omitempty" doc:"Versions of the configs and secrets that the pod uses: hash by config/name or secret/name."`
	Ordinal     *int              `json:"ordinal,omitempty" doc:"Ordinal of the pod in its stateful app, from 0."`
	Epoch       int64             `json:"epoch,omitempty" doc:"Orders the pods of one ordinal: a newer pod has a larger epoch."`
	HasPeers    bool              `json:"has_peers,omitempty" doc:"Its stateful app had several members when it was created. Only a start or live check then restarts it."`
	OnIsolation string            `json:"on_isolation,omitempty" doc:"Reaction of the node when it loses the control plane. stop: it stops the pod when its run lease has ended. keep: it keeps the pod running, and the pod is not replaced before somebody confirms that the node is off. Empty: it keeps the pod running."`
	Once        bool              `json:"once,omitempty" doc:"The main container is not restarted. The pod ends with it."`
	Target      string            `json:"target,omitempty" doc:"The only node on which the pod may be placed, for pods of per_node apps."`
	HostNode    string            `json:"host_node,omitempty" doc:"The only node on which the pod may be placed, because earlier pods have written to a host directory there."`
	Node        string            `json:"node,omitempty" doc:"Node of the pod. The scheduler sets it once."`

	OneOff *OneOff `json:"one_off,omitempty" doc:"Set instead of app and job if the pod runs a one-off command."`

	MayBorrow bool   `json:"may_borrow,omitempty" doc:"No ready pod of the app may stop to make room for this one. If it fits no node, it borrows the reservation of a pod of another revision."`
	Lender    string `json:"lender,omitempty" doc:"UID of the pod whose reserved CPU and memory this one borrows. It is set together with the node. Until one of the two has ended, they reserve as much as the larger one, and this one is killed first if the node runs out of memory."`

	VolumeIDs     map[string]string `json:"volume_ids,omitempty" doc:"IDs of the data of the pod's volumes, by name. They are set together with the node, and the pod never gets other data."`
	VolumeDrivers map[string]string `json:"volume_drivers,omitempty" doc:"Drivers of those of the pod's volumes that have one, by name. They are set together with the node."`
	SharedVolumes []string          `json:"shared_volumes,omitempty" doc:"Volumes of the pod that allowed several writers when it got its node. Their directories have no default owner."`

	Restricted bool `json:"restricted,omitempty" doc:"Access rules applied to the pod when it was created. Its node waits for them before it starts the pod."`

	FailsFast bool `json:"fails_fast,omitempty" doc:"Its app is down until it is ready, so its node reports the first crash as fatal, and not the third."`

	Wake *PodWake `json:"wake,omitempty" doc:"Requests wait for the pod, because its app has slept. Its node runs the first health checks more often."`

	Policy PodPolicy `json:"policy,omitzero" doc:"What the namespace allowed when the pod was created, as far as the scheduler and the node enforce it."`
}

// PodPolicy has the rules of a namespace that cannot be checked when a spec is written. The zero value is the default.
type PodPolicy struct {
	ForbidsRoot           bool `json:"forbids_root,omitempty" doc:"Its containers do not start as root."`
	RequiresUserNamespace bool `json:"requires_user_namespace,omitempty" doc:"It runs only on a node that supports user namespaces."`
	Metadata              bool `json:"metadata,omitempty" doc:"It may connect to the metadata service of the cloud."`

	PreviewOf string `json:"preview_of,omitempty" doc:"Template of its namespace, if that is a preview. All previews of a template have one share of the disk for images."`
}

// Validate returns all violations.
func (s PodSpec) Validate() error {
	// A role can allow users to write pods, which must not be larger than those of an app.
	if errs := workloadBounds.Check("", Measure(s.PodTemplate)); errs != nil {
		return errs
	}

	var errs Errors
	errs.Add("", s.Container.validate())
	errs.Add("", s.PodTemplate.validateParts())

	if s.OneOff != nil {
		errs.Add("one_off.of.name", CheckName(s.OneOff.Of.Name))

		if kind := s.OneOff.Of.Kind; kind != Apps.Name && kind != Jobs.Name {
			errs.Addf("one_off.of.kind", "must be App or Job, got %q", kind)
		}
	}

	return errs.Err()
}

// WithDefaults returns s. The template of a pod already has its defaults.
func (s PodSpec) WithDefaults() PodSpec { return s }

// Member returns the name of the pod's ordinal, such as db-0, or "" if its app is not stateful.
func (s PodSpec) Member() string {
	if s.Ordinal == nil {
		return ""
	}

	return OrdinalName(s.App, *s.Ordinal)
}

// ChooseHostname returns the host name of the pod with the given name. Without a declared one, pods of a stateful
// app have the name of their ordinal, which stays when they are replaced.
func (s PodSpec) ChooseHostname(name string) string {
	return cmp.Or(s.Hostname, s.Member(), name)
}

// Phase is the phase of a pod's lifecycle. It never goes back.
type Phase string

const (
	PhasePending   Phase = "pending"   // has no node yet, or its node has not started it yet
	PhaseStarting  Phase = "starting"  // its node prepares network, images and containers
	PhaseRunning   Phase = "running"   // the main container has started. It may be restarted
	PhaseStopping  Phase = "stopping"  // waits until nodes send no new connections to it, then stops
	PhaseSucceeded Phase = "succeeded" // ended with exit code 0, or was stopped on request
	PhaseFailed    Phase = "failed"    // ended, and is not restarted on this node
	PhaseLost      Phase = "lost"      // given up because its node died, shut down, or cannot start or stop it
)

// orderEnded is the position of all final phases in phaseOrder.
const orderEnded = 4

var phaseOrder = map[Phase]int{
	"":             0,
	PhasePending:   0,
	PhaseStarting:  1,
	PhaseRunning:   2,
	PhaseStopping:  3,
	PhaseSucceeded: orderEnded,
	PhaseFailed:    orderEnded,
	PhaseLost:      orderEnded,
}

// HasEnded reports whether the pod has ended and uses no resources of its node.
func (p Phase) HasEnded() bool { return phaseOrder[p] == orderEnded }

// MayBecome reports whether a pod may change from phase p to next.
func (p Phase) MayBecome(next Phase) bool {
	if p.HasEnded() {
		return p == next
	}

	order, isKnown := phaseOrder[next]

	return isKnown && order >= phaseOrder[p]
}

// PodStatus is written by the node's agent, with these exceptions. The scheduler writes Reason
// and Message of pods without a node, the node controller writes the status of pods on dead
// nodes, and users write Move.
type PodStatus struct {
	Phase          Phase                      `json:"phase,omitempty" doc:"Phase of the pod's lifecycle." enum:"pending,starting,running,stopping,succeeded,failed,lost"`
	Ready          bool                       `json:"ready" doc:"The main container is healthy and the pod is not stopping. Services send requests to it."`
	ReadyAt        time.Time                  `json:"ready_at,omitzero" doc:"Since when the pod has been ready."`
	Primary        *PrimaryReport             `json:"primary,omitempty" doc:"Set while the pod passes health.primary. Of several pods of an app, only the newest report counts."`
	IP             string                     `json:"ip,omitempty" doc:"IP address of the pod."`
	Reason         Reason                     `json:"reason,omitempty" doc:"Why the pod is not ready, such as unschedulable, pulling or crash_loop."`
	Message        string                     `json:"message,omitempty" doc:"The reason for people."`
	AwaitsCapacity bool                       `json:"awaits_capacity,omitempty" doc:"The pod is unschedulable because nodes are full. It fits when other pods leave."`
	AwaitsNode     bool                       `json:"awaits_node,omitempty" doc:"The pod is unschedulable, but it fits a node that is not ready now."`
	AwaitsPool     bool                       `json:"awaits_pool,omitempty" doc:"The pod is unschedulable, but it fits a node that a node pool can add."`
	DataNode       string                     `json:"data_node,omitempty" doc:"The pod is unschedulable, and this is the only node on which it can run, because it has the data of a volume or host directory."`
	VolumeProblem  Reason                     `json:"volume_problem,omitempty" doc:"The pod is unschedulable because it cannot use a volume on any node: volume, volume_in_use, volume_moving, data_missing, data_unclaimed, data_ambiguous, copy_failed, nodes_unreported or backups_unchecked."`
	Lacks          NodeCapability             `json:"lacks,omitempty" doc:"The pod is unschedulable because the nodes that it could use lack this capability."`
	Fatal          *Cause                     `json:"fatal,omitempty" doc:"Why the pod can never run as declared."`
	Crash          *Cause                     `json:"crash,omitempty" doc:"The last exit of a container, if the pod failed to connect at that time. It can fail a release before it is fatal."`
	StartedAt      time.Time                  `json:"started_at,omitzero"`
	EndedAt        time.Time                  `json:"ended_at,omitzero" doc:"When the pod ended."`
	Containers     map[string]ContainerStatus `json:"containers,omitempty" doc:"Containers of the pod by name. The main container is named main."`
	Move           *Move                      `json:"move,omitempty" doc:"Request to replace the pod on another node."`

	Facts PodFacts `json:"facts,omitzero" doc:"What the node has measured about the pod, if anything is amiss."`

	Failing *FailingCheck `json:"failing,omitempty" doc:"Set while a pod of a stateless app that was ready fails its health check, unless it declares health.ready or health.live."`

	Devices         []string `json:"devices,omitempty" doc:"Devices of the main container, by their names in the CDI files of its node."`
	AwaitsDevicesOf string   `json:"awaits_devices_of,omitempty" doc:"The pod is unschedulable, but it fits once this pod of another revision has ended and freed its devices."`
}

// States of a container.
const (
	ContainerWaiting = "waiting"
	ContainerRunning = "running"
	ContainerExited  = "exited"
)

// ContainerStatus is the state of a container, reported by the agent.
type ContainerStatus struct {
	State     string    `json:"state" doc:"State of the container." enum:"waiting,running,exited"`
	Ready     bool      `json:"ready" doc:"The container's health checks succeed."`
	Restarts  int       `json:"restarts" doc:"Number of restarts."`
	PID       int       `json:"pid,omitempty" doc:"Process ID on the node."`
	StartedAt time.Time `json:"started_at,omitzero"`
	Reason    Reason    `json:"reason,omitempty" doc:"Why the container waits or is not ready: initializing, pulling, copying, restarting, unhealthy, crash_loop, out_of_memory, cannot_start or image_unavailable."`
	Message   string    `json:"message,omitempty" doc:"The reason for people."`
	Image     string    `json:"image,omitempty" doc:"Digest of the running image."`
	Last      *Exit     `json:"last,omitempty" doc:"How the previous run of the container ended."`

	RootImage   bool `json:"root_image,omitempty" doc:"Its image runs as root unless security.user names another user."`
	CheckStatus int  `json:"check_status,omitempty" doc:"Status code with which the program answers the HTTP check that it fails."`
	StorageFull bool `json:"storage_full,omitempty" doc:"It fails a check, and one of its volumes or scratch spaces is full."`

	OOMKills    int       `json:"oom_kills,omitempty" doc:"Number of processes that the kernel killed for exceeding the container's memory limit or reservation, since the pod started. The container may keep running without them."`
	OOMKilledAt time.Time `json:"oom_killed_at,omitzero" doc:"When such a kill was last reported."`
}

// Exit is the end of a container's run.
type Exit struct {
	Code   int       `json:"code" doc:"Exit code."`
	Signal int       `json:"signal,omitempty" doc:"Number of the signal that ended the container."`
	OOM    bool      `json:"oom,omitempty" doc:"The kernel killed the container for exceeding its memory."`
	At     time.Time `json:"at,omitzero" doc:"When the container ended."`

	KilledBy Killer `json:"killed_by,omitempty" doc:"Why the node ended the container. Empty if it did not." enum:"health_check,disk_limit,grace_period"`
}

// Restarts returns the number of restarts of all containers.
func (s PodStatus) Restarts() (n int) {
	for _, c := range s.Containers {
		n += c.Restarts
	}

	return n
}

// readyColumn returns the ready and total numbers of containers, without init containers.
func readyColumn(p *Pod) string {
	ready := 0
	all := 0
	for name, c := range p.Status.Containers {
		if p.Spec.IsInit(name) {
			continue
		}

		all++

		if c.Ready && p.Status.Reason != ReasonUnreachable { // the last report of a dead node is outdated
			ready++
		}
	}

	return fmt.Sprintf("%d/%d", ready, all)
}

func phaseColumn(p *Pod) string {
	phase := string(cmp.Or(p.Status.Phase, PhasePending))
	if p.Status.Reason != "" && !p.Status.Phase.HasEnded() {
		phase += " (" + string(p.Status.Reason) + ")"
	}

	if FindPrimary([]*Pod{p}) != nil {
		phase += ", primary"
	}

	return phase
}
