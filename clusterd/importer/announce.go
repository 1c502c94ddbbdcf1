package importer

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// announce reports what the first apply of the objects needs, as far as that does not depend on the cluster.
func (r *Result) announce() {
	footprints := r.measureContents()

	for _, o := range r.module.Objects {
		at := r.positions[o.Ref()]
		namespace := o.Ref().Namespace

		if namespace != "" {
			r.announceNamespace(o)
		}

		if template := findTemplate(o); template != nil {
			r.announceContents(at, namespace, *template, footprints)
			r.announcePrivileges(o)
		}

		if service, ok := o.(*api.Service); ok && service.Spec.IsExternal() {
			r.Report(at, "%s needs an external address: the apply fails until the network has a pool, "+
				"and its namespace has allow = { external = true }", o.Ref())
		}
	}
}

// measureContents returns what each config and secret takes on a node, with the values that the input has.
func (r *Result) measureContents() map[api.Ref]api.Footprint {
	measure := func(data, binary map[string]string) api.Footprint {
		sizes := map[string]int{}

		for key, text := range api.MergeData(data, binary) {
			sizes[key] = len(text)
			if binary[key] != "" {
				sizes[key] = base64.StdEncoding.DecodedLen(len(text))
			}

			if v := r.placeholders[text]; v != nil {
				sizes[key] = len(v.value)
			}

			sizes[key] = cmp.Or(r.fileSizes[text], sizes[key])
		}

		return api.NewFootprint(sizes)
	}

	footprints := map[api.Ref]api.Footprint{}

	for _, o := range r.module.Objects {
		switch o := o.(type) {
		case *api.Config:
			footprints[o.Ref()] = measure(o.Spec.Data, o.Spec.BinaryData)
		case *api.Secret:
			footprints[o.Ref()] = measure(o.Spec.Data, o.Spec.BinaryData)
		}
	}

	return footprints
}

// announcePrivileges reports an object that needs privileges, and those of all objects of its namespace.
func (r *Result) announcePrivileges(o api.Any) {
	if len(listPrivileges(*findTemplate(o))) == 0 {
		return
	}

	var templates []api.PodTemplate
	for _, other := range r.module.Objects {
		if template := findTemplate(other); template != nil && other.Ref().Namespace == o.Ref().Namespace {
			templates = append(templates, *template)
		}
	}

	r.Report(r.positions[o.Ref()], "the apply fails until the namespace allows the privileges of %s: "+
		"remove them, or set allow = { %s } there",
		Subject(o.Ref().String()), strings.Join(listPrivileges(templates...), ", "))
}

// announceNamespace reports the namespace of an object, if it is the first one in it.
func (r *Result) announceNamespace(o api.Any) {
	name := o.Ref().Namespace
	isInNamespace := func(other api.Any) bool { return other.Ref().Namespace == name }

	first := r.module.Objects[slices.IndexFunc(r.module.Objects, isInNamespace)]
	if first == o && name != "default" && !r.Has(api.Namespaces.Ref("", name)) {
		r.Report(
			r.positions[o.Ref()],
			"namespace %s must exist before the apply: to let the configuration create it, add --create-namespace",
			name,
		)
	}
}

// announceContents reports the configs and secrets of a pod that the input does not have, and files that do not fit.
func (r *Result) announceContents(
	at Position, namespace string, template api.PodTemplate, footprints map[api.Ref]api.Footprint,
) {
	used := map[string]api.Footprint{}

	for _, use := range template.ContentUses() {
		ref := api.ContentRef(namespace, use.Of)

		footprint, exists := footprints[ref]
		if !exists {
			r.Report(at, "uses %s, which the input does not declare: pods wait until it exists", ref)
		}

		used[use.Of] = footprint
	}

	effective := api.AppSpec{PodTemplate: api.Clone(template)}.WithDefaults()
	if use := effective.MeasureFiles(used); use.Excess() > 0 {
		r.Report(at, "the apply fails, because %s", use.DescribeExcess())
	}
}

// listPrivileges returns the privileges that a namespace must allow for the pods, as attributes in HCL.
func listPrivileges(templates ...api.PodTemplate) (allow []string) {
	switches := map[string]bool{}
	lists := map[string][]string{}
	pids := 0
	priority := 0

	for _, t := range templates {
		switches["host_network"] = switches["host_network"] || api.Deref(t.HostNetwork)
		switches["host_users"] = switches["host_users"] || api.Deref(t.HostUsers)
		lists["tolerate"] = append(lists["tolerate"], api.Deref(t.Placement).Tolerate...)
		priority = max(priority, api.Deref(api.Deref(t.Placement).Priority))

		for name := range t.Sysctls {
			if !(api.Allow{}).AllowsSysctl(name) {
				lists["sysctls"] = append(lists["sysctls"], name)
			}
		}

		t.EachMount(func(_, _ string, m api.Mount) {
			if m.Host != "" {
				lists["host_paths"] = append(lists["host_paths"], m.Host)
			}
		})

		for _, c := range t.All() {
			security := api.Deref(c.Security)
			isUnconfined := security.Seccomp == api.ProfileUnconfined || security.AppArmor == api.ProfileUnconfined

			switches["privileged"] = switches["privileged"] || api.Deref(security.Privileged) || isUnconfined
			lists["devices"] = append(lists["devices"], security.Devices...)
			lists["capabilities"] = append(lists["capabilities"], listExtraCapabilities(c)...)
			pids = max(pids, api.Deref(api.Deref(c.Limits).PIDs))
		}
	}

	for name, isNeeded := range switches {
		if isNeeded {
			allow = append(allow, name+" = true")
		}
	}

	for name, values := range lists {
		if len(values) > 0 {
			slices.Sort(values)
			allow = append(allow, fmt.Sprintf(`%s = ["%s"]`, name, strings.Join(slices.Compact(values), `", "`)))
		}
	}

	if pids > api.DefaultMaxPIDs {
		allow = append(allow, fmt.Sprintf("max_pids = %d", pids))
	}

	if priority > api.DefaultMaxPriority {
		allow = append(allow, fmt.Sprintf("max_priority = %d", priority))
	}

	slices.Sort(allow)

	return allow
}

// listExtraCapabilities returns the capabilities that a namespace must allow for a container.
func listExtraCapabilities(c api.Container) []string {
	isDefault := func(name string) bool { return slices.Contains(api.DefaultCapabilities, name) }
	extra := slices.DeleteFunc(api.Deref(c.Security).Capabilities(), isDefault)

	// These ulimits let a process raise its priority, so admission treats them like the capability SYS_NICE.
	if slices.ContainsFunc(api.PriorityUlimits, func(name string) bool { return c.Ulimits[name] != "" }) {
		extra = append(extra, "SYS_NICE")
	}

	return extra
}
