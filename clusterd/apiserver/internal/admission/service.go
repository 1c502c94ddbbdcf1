package admission

import (
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/ipam"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var serviceRules = Rules{
	admit: admitTyped(func(t *Txn, old *state.Object, service *api.Service) error {
		if err := t.postponeBlocked(checkServicePolicy(t, service)); err != nil {
			return err
		}

		return t.admission.Networks.AllocateService(t.Txn, old, service)
	}),
	release: func(t *Txn, _ *state.Object, typed api.Any) error {
		ipam.ReleaseService(t.Txn, typed.(*api.Service))
		return nil
	},
}

// checkServicePolicy refuses node ports and external addresses that the namespace does not allow.
func checkServicePolicy(t *Txn, s *api.Service) error {
	c, err := newPolicyCheck(t, s.Meta.Namespace)
	if err != nil {
		return err
	}

	allowed := c.allow.NodePorts == nil || *c.allow.NodePorts
	for _, name := range slices.Sorted(maps.Keys(s.Spec.Ports)) {
		if s.Spec.Ports[name].NodePort != nil {
			c.require("ports."+name+".node_port", allowed, "node ports", "node_ports = true")
		}
	}

	if s.Spec.IsExternal() {
		c.require("external", api.Deref(c.allow.External), "external addresses", "external = true")
	}

	return c.err(s.Ref())
}
