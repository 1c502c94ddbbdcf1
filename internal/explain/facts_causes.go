package explain

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// IsObservation reports whether a cause is only something that a node has measured. It may be unrelated to a fault:
// a program may try to reach an optional host forever.
func IsObservation(r api.Reason) bool {
	switch r {
	case api.ReasonPortClosed, api.ReasonLimitReached, api.ReasonConnectionFailed, api.ReasonRestarted:
		return true
	}

	return false
}

// observation is one fact, with the pods that have it.
type observation struct {
	cause api.Finding // for the first pod
	pods  []*api.Pod
}

// addFacts adds what nodes have measured about pods, once for all pods with the same fact.
func (d *diagnosis) addFacts(pods []*api.Pod) {
	for _, o := range foldFacts(pods) {
		c := o.cause
		severity := rateFact(o)

		// Each pod may name other destinations, and each searches all services. A report lists no notices.
		isUnseen := severity == api.SeverityNotice && d.cluster.inquiry == nil
		if isUnseen || !d.hasRoom(severity) || d.hasFact(o) {
			continue
		}

		s := d.newSubject(c)
		if f := c.Facts.Connections; len(f) > 0 && s.mayBeOver(f[0], s.findService(f[0])) {
			c.Message = "the pod " + describePastConnection(f[0])
		}

		if len(o.pods) > 1 {
			c.Message += fmt.Sprintf(". %d pods are affected", len(o.pods))
		}

		d.add(severity, c)
	}

	d.addLastExits(pods, api.SeverityNotice)
}

// rateFact returns the severity of a fact. A ready pod with a closed port or at a limit turns work away, but a CPU
// limit only delays it. A failed connection is a notice, because the host may be optional.
func rateFact(o observation) string {
	facts := o.cause.Facts
	isReady := slices.ContainsFunc(o.pods, func(p *api.Pod) bool { return p.Status.Ready })

	switch {
	case isReady && (len(facts.ClosedPorts) > 0 || slices.ContainsFunc(facts.Limits, isRefusing)):
		return api.StateFailing
	case len(facts.Limits) > 0:
		return api.StateDegraded
	}

	return api.SeverityNotice
}

func isRefusing(hit api.LimitHit) bool { return hit.Resource != api.LimitCPU }

// HasClosedDeclaredPort reports whether a pod declares one of the closed ports in its facts. Another port may be closed
// only for a moment, because one apply changes the app and its service one after the other.
func HasClosedDeclaredPort(p *api.Pod, f api.PodFacts) bool {
	for _, port := range p.Spec.AllPorts() {
		if port.Protocol() == "tcp" && slices.Contains(f.ClosedPorts, port.Number()) {
			return true
		}
	}

	return false
}

// closesPortOf reports whether a pod does not listen on a port to which a service sends.
func closesPortOf(s *api.Service, p *api.Pod) bool {
	if len(p.Status.Facts.ClosedPorts) == 0 || s.Spec.App != p.Spec.App {
		return false
	}

	for name := range s.Effective.Ports {
		target, err := s.Effective.TargetPort(name, p.Spec.AllPorts())
		if err == nil && slices.Contains(p.Status.Facts.ClosedPorts, target) {
			return true
		}
	}

	return false
}

// foldFacts returns each fact of the live pods once: closed ports first, then limits, then connections.
func foldFacts(pods []*api.Pod) (all []observation) {
	index := map[string]int{} // by message

	add := func(p *api.Pod, reason api.Reason, container string, since time.Time, fact api.PodFacts) {
		message := DescribeFacts(fact)[0]
		if reason == api.ReasonLimitReached {
			message += formatLimitValue(p, fact.Limits[0])
		}

		if i, ok := index[message]; ok {
			all[i].pods = append(all[i].pods, p)
			return
		}

		c := newObservation(p, reason, container, message, since)
		c.Facts = fact
		index[message] = len(all)
		all = append(all, observation{cause: c, pods: []*api.Pod{p}})
	}

	live := listLive(pods)

	for _, p := range live {
		if f := p.Status.Facts; len(f.ClosedPorts) > 0 {
			ports := api.PodFacts{ClosedPorts: f.ClosedPorts, Listeners: f.Listeners}
			add(p, api.ReasonPortClosed, "", time.Time{}, ports)
		}
	}

	for _, p := range live {
		for _, hit := range p.Status.Facts.Limits {
			add(p, api.ReasonLimitReached, hit.Container, hit.Since, api.PodFacts{Limits: []api.LimitHit{hit}})
		}
	}

	for _, p := range live {
		for _, c := range p.Status.Facts.Connections {
			add(p, api.ReasonConnectionFailed, "", c.Since, api.PodFacts{Connections: []api.FailedConnection{c}})
		}
	}

	return all
}

func newObservation(p *api.Pod, reason api.Reason, container, message string, since time.Time) api.Finding {
	return api.Finding{
		Object: api.Pods.Ref(p.Meta.Namespace, p.Meta.Name),
		Cause:  api.Cause{Reason: reason, Message: message, Pod: p.Meta.Name, Node: p.Spec.Node, Container: container},
		Since:  since,
	}
}

// hasFact reports whether the cause of one of the pods has the fact already.
func (d *diagnosis) hasFact(o observation) bool {
	return slices.ContainsFunc(d.causes, func(c api.Finding) bool {
		isOfPod := slices.ContainsFunc(o.pods, func(p *api.Pod) bool { return p.Meta.Name == c.Pod })
		return isOfPod && slices.Contains(DescribeFacts(c.Facts), DescribeFacts(o.cause.Facts)[0])
	})
}
