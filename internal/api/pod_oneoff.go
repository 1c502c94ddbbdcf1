package api

import "time"

// OneOff marks a pod that runs one command with the template of an app or job. The pod has the identity and the
// access rules of that workload, but is none of its pods, see decisions/0118-one-off-commands.md.
type OneOff struct {
	Of       Ref    `json:"of" doc:"App or job from which the template is."`
	UID      string `json:"uid" doc:"UID of that app or job. The pod is removed with it."`
	Detached bool   `json:"detached,omitempty" doc:"The command runs without a client, and writes to the log. Otherwise an exec without a command starts it, and the client must renew its lease."`
}

// IsAttached reports whether a pod is a one-off pod that lives only as long as its client. o may be nil.
func (o *OneOff) IsAttached() bool { return o != nil && !o.Detached }

// OneOffIndex is the index of one-off pods by their app or job, such as app/shop/web.
const OneOffIndex = "one_off"

func indexOneOff(p *Pod) string {
	if p.Spec.OneOff == nil {
		return ""
	}

	return findOneOffOwner(p).String()
}

// findOneOffOwner returns a workload in the pod's own namespace, whatever a user who may write pods has declared.
func findOneOffOwner(p *Pod) Ref {
	of := p.Spec.OneOff.Of
	of.Namespace = p.Meta.Namespace

	return of
}

// The lease of an attached pod counts from its meta.written_at.
const (
	OneOffLease         = 45 * time.Second
	OneOffRenewInterval = 10 * time.Second
)

// OneOffRequest asks for a one-off pod.
type OneOffRequest struct {
	Args         []string `json:"args" doc:"For an app, they replace command and args. For a job, they replace only args. $(NAME) is not expanded."`
	NoEntrypoint bool     `json:"no_entrypoint,omitempty" doc:"args also replace the entrypoint of the image, and the command of a job."`
	NoDeps       bool     `json:"no_deps,omitempty" doc:"Leaves out init containers and sidecars."`
	NoDevices    bool     `json:"no_devices,omitempty" doc:"Leaves out devices, such as GPUs."`
	Memory       Memory   `json:"memory,omitempty" doc:"Replaces the reservation and the limit of the main container."`
	WriteVolumes bool     `json:"write_volumes,omitempty" doc:"Keeps host directories and volumes with a single writer writable. The app or job must have no running pod."`
	Detach       bool     `json:"detach,omitempty" doc:"The command runs without a client."`
}
