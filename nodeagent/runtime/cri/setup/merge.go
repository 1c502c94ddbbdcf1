package setup

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"
)

// table is a table of a TOML document.
type table = map[string]any

// mergeContainerdSettings returns the existing document with the needed values and with CRI enabled, and a line for
// each value that differs. If none does, it returns the document as it is.
func mergeContainerdSettings(existing, needed []byte) (merged []byte, edits []string, err error) {
	theirs := table{}
	if err := toml.Unmarshal(existing, &theirs); err != nil {
		return nil, nil, fmt.Errorf("%w: correct the file, or move it away", err)
	}

	var ours table
	if err := toml.Unmarshal(needed, &ours); err != nil {
		return nil, nil, err
	}

	// This comes first: Docker's file has no version, and passes checkVersion only once it names no plugin.
	edits = enableCRI(theirs)

	if err := checkVersion(theirs, ours["version"]); err != nil {
		return nil, nil, err
	}

	edits = append(edits, mergeTable(theirs, ours, "")...)
	if len(edits) == 0 {
		return existing, nil, nil
	}

	merged, err = toml.Marshal(theirs)

	return merged, edits, err
}

// enableCRI removes the CRI plugin from disabled_plugins, where Docker's packages put it.
func enableCRI(settings table) (edits []string) {
	const key = "disabled_plugins"

	isCRI := func(plugin any) bool { return plugin == "cri" || plugin == "io.containerd.grpc.v1.cri" }

	disabled, _ := settings[key].([]any)
	if !slices.ContainsFunc(disabled, isCRI) {
		return nil
	}

	others := slices.DeleteFunc(slices.Clone(disabled), isCRI)
	settings[key] = others

	return []string{describeEdit(key, disabled, others)}
}

// checkVersion returns an error unless the settings mean the same in a version of the format. The versions differ
// in the names of plugins. A file without a version has the first.
func checkVersion(settings table, want any) error {
	version, hasVersion := settings["version"]
	if !hasVersion {
		version = int64(1)
	}

	plugins, _ := settings["plugins"].(table)
	disabled, _ := settings["disabled_plugins"].([]any)
	required, _ := settings["required_plugins"].([]any)
	namesPlugins := len(plugins)+len(disabled)+len(required) > 0

	canUpgrade := version == int64(1) && !namesPlugins
	if version == want || canUpgrade {
		return nil
	}

	return fmt.Errorf("the file has version %v of containerd's format, and only version %v can be changed: "+
		"move it away, run this command again, and add your settings to the new file; "+
		"or use --runtime containerd, which needs no settings", version, want)
}

// mergeTable sets the values of from in into, and returns a line for each that was different.
func mergeTable(into, from table, prefix string) (edits []string) {
	for _, key := range slices.Sorted(maps.Keys(from)) {
		name := prefix + key
		if strings.Contains(key, ".") {
			name = prefix + strconv.Quote(key)
		}

		if values, isTable := from[key].(table); isTable {
			existing, hasTable := into[key].(table)
			if !hasTable {
				existing = table{}
				into[key] = existing
			}

			edits = append(edits, mergeTable(existing, values, name+".")...)

			continue
		}

		if !reflect.DeepEqual(into[key], from[key]) {
			edits = append(edits, describeEdit(name, into[key], from[key]))
			into[key] = from[key]
		}
	}

	return edits
}

// describeEdit returns a line as in a plan of Terraform. A previous value of nil means that there was none.
func describeEdit(name string, previous, value any) string {
	if previous == nil {
		return fmt.Sprintf("+ %s = %s", name, formatValue(value))
	}

	return fmt.Sprintf("~ %s = %s -> %s", name, formatValue(previous), formatValue(value))
}

func formatValue(value any) string {
	switch value.(type) {
	case string, []any:
		return fmt.Sprintf("%q", value)
	default:
		return fmt.Sprint(value)
	}
}
