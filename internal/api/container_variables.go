package api

import "fmt"

// Linux starts no program whose environment exceeds these limits, and only says "argument list too long". See
// "Limits on size of arguments and environment" in execve(2).
const (
	// maxVariable is MAX_ARG_STRLEN with pages of 4 KiB. It includes the name, the = and a NUL byte.
	maxVariable = 128 << 10
	// All variables together can have a quarter of the stack, between maxVariable and maxEnvironment.
	stackPerVariableByte = 4
	defaultStack         = 8 << 20
	maxEnvironment       = 6 << 20
)

// LargeVariable is an environment variable with which a container cannot start.
type LargeVariable struct {
	Field   string // such as sidecars.proxy.configs.TRUSTED_CAS
	Of      string // config or secret with the value, such as config/web; "" if there is none
	IsFixed bool   // the reference names a version, so no change of the config or secret helps
	Message string
}

// ValueSizes has the bytes of values by config or secret, such as config/web, and by key.
type ValueSizes map[string]map[string]int

// MeasureKeys returns how many bytes the values of the version have at least. It is exact for the texts of a config.
// A secret shows its sizes only in whole pages.
func (s ContentSpec) MeasureKeys() map[string]int {
	sizes := MeasureKeys(s.SplitData(s.Data))
	for key, bytes := range s.Footprint.LargeKeys {
		sizes[key] = max(sizes[key], int(bytes)-pageSize+1)
	}

	return sizes
}

// FindLargeVariable returns a variable with which a container of the pod cannot start, or nil. Values that sizes lacks
// count as empty.
func (t PodTemplate) FindLargeVariable(sizes ValueSizes) *LargeVariable {
	if large := t.findLargeValue("", sizes); large != nil {
		return large
	}

	for i, c := range t.Init {
		if large := c.Container().findLargeValue(InitPath(i), sizes); large != nil {
			return large
		}
	}

	for _, name := range sortedKeys(t.Sidecars) {
		if large := t.Sidecars[name].findLargeValue("sidecars."+keyPath(name), sizes); large != nil {
			return large
		}
	}

	return nil
}

// findLargeValue is FindLargeVariable for the container with the field path at.
func (c Container) findLargeValue(at string, sizes ValueSizes) *LargeVariable {
	// env alone always fits, because MaxWorkloadBytes bounds it.
	if len(c.Secrets)+len(c.Configs) == 0 {
		return nil
	}

	variables := make(map[string]int, len(c.Env)+len(c.Secrets)+len(c.Configs))
	for name, value := range c.Env {
		variables[name] = len(value)
	}

	for prefix, refs := range map[string]map[string]string{secretPrefix: c.Secrets, configPrefix: c.Configs} {
		for name, ref := range refs {
			object, key, _ := ContentKey(ref)
			variables[name] = sizes[prefix+object][key]
		}
	}

	large := c.CheckVariables(variables)
	if large != nil {
		large.Field = join(at, large.Field)
	}

	return large
}

// CheckVariables returns the largest variable if the container cannot start with these, and otherwise nil. variables
// has the bytes of the values by name.
func (c Container) CheckVariables(variables map[string]int) *LargeVariable {
	largest, largestBytes, total := "", 0, 0

	for name, value := range variables {
		bytes := len(name) + len("=\x00") + value
		total += bytes

		if bytes > largestBytes || (bytes == largestBytes && name < largest) {
			largest, largestBytes = name, bytes
		}
	}

	stack, _, err := ParseUlimit(c.Ulimits["stack"])
	if err != nil { // it is not set
		stack = defaultStack
	}

	maxTotal := int(min(max(stack/stackPerVariableByte, maxVariable), maxEnvironment))

	var problem string

	switch value := variables[largest]; {
	case largestBytes > maxVariable:
		problem = fmt.Sprintf("the variable %s has at least %d bytes, but Linux allows %d beside its name",
			largest, value, maxVariable-(largestBytes-value))
	case total > maxTotal:
		problem = fmt.Sprintf("all variables together have at least %d bytes, but Linux allows %d, and %s has %d",
			total, maxTotal, largest, value)
	default:
		return nil
	}

	large := c.locateVariable(largest)
	large.Message = problem + ": pass the value as a file, with files or mounts"

	return large
}

// locateVariable returns where a variable is declared, without a message.
func (c Container) locateVariable(name string) *LargeVariable {
	field, prefix, ref := "secrets", secretPrefix, c.Secrets[name]
	if ref == "" {
		field, prefix, ref = "configs", configPrefix, c.Configs[name]
	}

	if ref == "" {
		return &LargeVariable{Field: FieldPath("env", name)}
	}

	object, _, version := ContentKey(ref)

	return &LargeVariable{Field: FieldPath(field, name), Of: prefix + object, IsFixed: version != ""}
}
