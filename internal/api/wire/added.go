package wire

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A node cannot refuse a service or volume with an unknown field, as it does a pod or a route: that would cut off
// running pods. So it reports the fields that it knows, and the servers refuse the others (decision 22). The report
// is in the status of each node, which every node gets, so it leaves out the fields that all versions know.

// firstFields are the fields of the first release, by kind. A new field never goes here.
var firstFields = map[api.AnyKind]string{
	api.Services: `affinity aliases all_ports app auth_for external external_ip external_ipv6 ip ipv6
		keep_client_address pods ports ports.node_port ports.port ports.protocol ports.target`,
	api.Volumes: `backup backup.check backup.check.command backup.check.deadline backup.check.image backup.check.memory
		backup.check.pull_secret backup.check.user backup.enabled backup.keep backup.keep.daily backup.keep.hourly
		backup.keep.last backup.keep.monthly backup.keep.weekly backup.keep.yearly backup.max_freeze backup.restore_test
		backup.schedule backup.secret backup.secret.name backup.secret.namespace backup.to before_copy
		deletion_protection driver driver.handle driver.mount_flags driver.name driver.parameters driver.secret
		from from.at from.backup_of from.repository from.secret from.secret.name from.secret.namespace
		node size writers`,
}

// ListAddedFields returns the fields of services and volumes that this version knows beyond firstFields, such as
// Volume.backup.example. They are sorted. Callers must not change the result.
var ListAddedFields = sync.OnceValue(func() (added []string) {
	for kind, first := range firstFields {
		for _, path := range FieldsOf(kind.Info().Spec).listPaths() {
			if !slices.Contains(strings.Fields(first), path) {
				added = append(added, kind.Info().Name+"."+path)
			}
		}
	}

	slices.Sort(added)

	return added
})

// listPaths returns the paths of all fields, without the keys of maps and the indexes of lists.
func (f Fields) listPaths() (paths []string) {
	if entry, hasEntries := f[anyEntry]; hasEntries {
		return entry.listPaths()
	}

	for name, fields := range f {
		paths = append(paths, name)
		for _, path := range fields.listPaths() {
			paths = append(paths, name+"."+path)
		}
	}

	return paths
}

// HasField reports whether the JSON of a spec of type t sets the field at a path without keys and indexes, such as
// ports.target.
func HasField(t reflect.Type, spec []byte, path string) bool {
	var value any
	_ = json.Unmarshal(spec, &value) // a missing spec has no fields

	return FieldsOf(t).isSet(value, strings.Split(path, "."))
}

func (f Fields) isSet(value any, path []string) bool {
	if value == nil || len(path) == 0 {
		return value != nil
	}

	members, _ := value.(map[string]any)

	entry, hasEntries := f[anyEntry]
	if !hasEntries {
		return f[path[0]].isSet(members[path[0]], path[1:])
	}

	entries, _ := value.([]any)
	for _, member := range members {
		entries = append(entries, member)
	}

	return slices.ContainsFunc(entries, func(e any) bool { return entry.isSet(e, path) })
}
