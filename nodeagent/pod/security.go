package pod

import (
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// newUlimits returns the limits of a container's processes for the runtime.
func newUlimits(declared map[string]string) (limits []runtime.Ulimit) {
	for _, name := range slices.Sorted(maps.Keys(declared)) {
		// The API server has validated the limits, so no error is expected.
		if soft, hard, err := api.ParseUlimit(declared[name]); err == nil {
			limits = append(limits, runtime.Ulimit{Name: api.Ulimits[name], Soft: soft, Hard: hard})
		}
	}

	return limits
}

// newSecurity returns the privileges of a container for the runtime. The API server
// checked them when the pod was written.
func newSecurity(s *api.Security) runtime.Security {
	if s == nil {
		return runtime.Security{}
	}

	out := runtime.Security{
		User:         s.User,
		ReadOnlyRoot: api.Deref(s.ReadOnlyRoot),
		NewRights:    s.NoNewPrivileges != nil && !*s.NoNewPrivileges,
		Unconfined:   s.Seccomp == api.ProfileUnconfined,
		NoAppArmor:   s.AppArmor == api.ProfileUnconfined,
		Devices:      s.Devices,
		Privileged:   api.Deref(s.Privileged),
	}
	if len(s.Add) > 0 || len(s.Drop) > 0 {
		// The list must not be nil if all capabilities are dropped: nil gives the container the default ones.
		out.Capabilities = append([]string{}, s.Capabilities()...)
	}

	// A process of a user other than root gets the added capabilities only if they are ambient, too.
	for _, c := range s.Add {
		out.Ambient = append(out.Ambient, strings.TrimPrefix(c, "CAP_"))
	}

	return out
}
