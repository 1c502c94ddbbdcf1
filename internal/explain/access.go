package explain

import (
	"fmt"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/netpolicy"
)

// Backend is the app of a service with its namespace, which has the default access rules. Either
// is nil if it is not known.
type Backend struct {
	App       *api.App
	Namespace *api.Namespace
}

// parseFrom returns the list access.from that applies to the app, or nil.
func (b Backend) parseFrom() *netpolicy.List {
	if b.App == nil || api.Deref(b.App.Spec.HostNetwork) {
		return nil
	}

	ref := api.Apps.Ref(b.App.Meta.Namespace, b.App.Meta.Name)
	if own := netpolicy.From.Entries(b.App.Spec.Access); own != nil {
		return netpolicy.Parse(ref, own)
	}

	return netpolicy.Parse(netpolicy.NamespaceOf(ref), netpolicy.From.Entries(api.Deref(b.Namespace).Spec.Access))
}

// FindAccessProblems returns the access rules that contradict the ports of a service.
func FindAccessProblems(s *api.Service, b Backend) (problems []api.ObjectCause) {
	for _, name := range slices.Sorted(maps.Keys(s.Effective.Ports)) {
		isPublic := s.Effective.Ports[name].NodePort != nil || len(s.Effective.ExternalAddresses()) > 0
		if problem := checkAccess(s, name, b, isPublic); problem.Reason != "" {
			problems = append(problems, problem)
		}
	}

	return problems
}

// checkAccess returns why access.from refuses the intended clients of a service's port, or the zero
// value. A public port is meant for clients outside the cluster.
func checkAccess(s *api.Service, portName string, b Backend, isPublic bool) api.ObjectCause {
	from := b.parseFrom()
	if from == nil {
		return api.ObjectCause{}
	}

	port := s.Effective.Ports[portName]
	podPorts := b.App.Effective.AllPorts()

	number, err := s.Effective.TargetPort(portName, podPorts)
	if err != nil {
		return api.ObjectCause{} // the status of the service reports it
	}

	virtual := api.PeerPort{Number: uint16(port.Port), IsUDP: port.Protocol == "udp"}

	target := api.PeerPort{Number: uint16(number), IsUDP: virtual.IsUDP}
	isPodPort := virtual == target ||
		slices.ContainsFunc(slices.Collect(maps.Values(podPorts)), func(p api.Port) bool {
			return p.Number() == port.Port
		})
	isOwn := from.Owner.Kind == api.Apps.Name // the ports in a default may be those of other apps
	switch app := b.App.Meta.Name; {
	case isOwn && !isPodPort && slices.ContainsFunc(from.Peers, func(p api.Peer) bool { return p.Port == virtual }):
		return newCause(from.Owner, api.ReasonAccessDenied,
			fmt.Sprintf("access.from of %s names port %s, but service %s forwards that to port %s of the pods",
				from.Owner, virtual, s.Meta.Name, target),
			fmt.Sprintf("Access rules name the port of the pods. Replace :%s with :%s.", virtual, target))
	case isPublic && !from.IsExposed(target):
		return newCause(from.Owner, api.ReasonAccessDenied,
			fmt.Sprintf("access.from of %s refuses all clients outside the cluster at port %s of app %s",
				from.Owner, target, app),
			`Add "outside" or their networks to access.from of the app. This prints the list: `+
				inNamespace(fmt.Sprintf("clusterd why app/%s --from outside --port %s", app, target), s.Meta.Namespace))
	}

	return api.ObjectCause{}
}

// addWarning adds a probable mistake in a declaration. The state stays, so that apply only warns:
// the user may intend it, or another configuration may correct it later.
func (x *explanation) addWarning(c api.ObjectCause) {
	if c.Reason == "" ||
		slices.ContainsFunc(x.Causes, func(other api.ObjectCause) bool { return other.Message == c.Message }) {
		return
	}

	if x.State == api.StateHealthy && len(x.Causes) == 0 {
		x.Summary += "; but " + c.Message
	}

	x.addProblem(api.StateHealthy, c)
}
