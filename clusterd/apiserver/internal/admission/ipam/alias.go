package ipam

import (
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func aliasKey(namespace, alias string) string {
	return state.AllocPrefix + "alias/" + namespace + "/" + alias
}

// allocateAliases reserves the aliases of a service, and releases those that only previous has. Each DNS name of a
// namespace belongs to one service, as its name or as an alias.
func allocateAliases(t *state.Txn, svc *api.Service, previous []string) error {
	if err := checkNameIsNoAlias(t, svc.Ref()); err != nil {
		return err
	}

	for i, alias := range svc.Effective.Aliases {
		if err := reserveAlias(t, svc.Ref(), alias, fmt.Sprintf("spec.aliases[%d]", i)); err != nil {
			return err
		}
	}

	for _, alias := range previous {
		if !slices.Contains(svc.Effective.Aliases, alias) {
			t.RemoveIfExists(aliasKey(svc.Meta.Namespace, alias))
		}
	}

	return nil
}

func checkNameIsNoAlias(t *state.Txn, service api.Ref) error {
	owner, err := readOwner(t, aliasKey(service.Namespace, service.Name))
	if err != nil || owner == (api.Ref{}) {
		return err
	}

	return newTakenError(t, service, owner, "DNS name "+service.Name, api.FieldError{
		Path:    "meta.name",
		Message: "choose another name, or remove it from the aliases of that service",
	})
}

// reserveAlias stores the service as the owner of an alias. field is the path of the alias, for errors.
func reserveAlias(t *state.Txn, service api.Ref, alias, field string) error {
	if alias == service.Name {
		return state.InvalidField(service, field, "%q is the name of the service: remove it", alias)
	}

	key := aliasKey(service.Namespace, alias)

	owner, err := readOwner(t, key)
	if err != nil || owner == service {
		return err
	}

	if t.Read(state.Services.Key(service.Namespace, alias)) != nil {
		owner = api.Services.Ref(service.Namespace, alias)
	}

	if owner != (api.Ref{}) {
		return newTakenError(t, service, owner, "DNS name "+alias, api.FieldError{
			Path:    field,
			Message: "choose another alias, or remove it",
		})
	}

	t.Set(key, state.Marshal(service))

	return nil
}
