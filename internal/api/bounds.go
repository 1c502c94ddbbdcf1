package api

import (
	"fmt"
	"reflect"
	"strings"
)

// Bounds limit the maps and lists of a spec, whatever its fields are. See decision 116.
type Bounds struct {
	Entries      int // of one map or list
	TotalEntries int // of all of them, so that nesting multiplies nothing
}

const (
	maxEntries         = 1000
	maxTotalEntries    = 2000
	maxWorkloadEntries = 1200
)

var (
	// DeclaredBounds apply to what users declare.
	DeclaredBounds = Bounds{Entries: maxEntries, TotalEntries: maxTotalEntries}
	// workloadBounds apply to apps and jobs, whose specs are decoded again at each step of a rollout.
	workloadBounds = Bounds{Entries: maxEntries, TotalEntries: maxWorkloadEntries}
	// derivedBounds admit all that controllers make of declared objects, such as each port for each endpoint.
	derivedBounds = Bounds{Entries: 2 * MaxReplicas, TotalEntries: 250_000}
)

// MaxKeyBytes limits the keys of all maps. Many are paths, whose cost grows with the square of their length.
const MaxKeyBytes = 1024

// MaxSpecBytes limits all texts of a declared spec. Configs and secrets have MaxContent instead.
const MaxSpecBytes = 1 << 20

// Bounds returns the limits for the specs of the kind.
func (k *Kind[O]) Bounds() Bounds {
	if k.Derived {
		return derivedBounds
	}

	switch any(k).(type) {
	case *Kind[*App], *Kind[*Job]:
		return workloadBounds
	}

	return DeclaredBounds
}

// Extent is the size of a value with all that it contains.
type Extent struct {
	Entries int // of all maps and lists
	Bytes   int // of all texts and keys, without the escapes of JSON

	longest     int    // entries of the longest map or list
	longestPath string // relative to the value
	keyBytes    int    // of the longest key, if it exceeds MaxKeyBytes
	keyPath     string // of its map
}

// AddEntries records that the value itself is a map or list with n entries.
func (e *Extent) AddEntries(n int) {
	e.Entries += n

	// The value wins a tie with its parts, because the first path wins (see AddPart), and its own is empty.
	if n >= e.longest {
		e.longest = n
		e.longestPath = ""
	}
}

// AddPart adds a field or an entry of the value. getPath returns its relative path, which is rarely needed.
func (e *Extent) AddPart(part Extent, getPath func() string) {
	e.Entries += part.Entries
	e.Bytes += part.Bytes

	// Among equal ones the first path wins, so that the order of a map does not change an error.
	if part.longest > 0 && part.longest >= e.longest {
		if path := join(getPath(), part.longestPath); part.longest > e.longest || path < e.longestPath {
			e.longest = part.longest
			e.longestPath = path
		}
	}

	if part.keyBytes > e.keyBytes {
		e.keyBytes = part.keyBytes
		e.keyPath = join(getPath(), part.keyPath)
	}
}

// Check returns the violation of the value at path, or nil.
func (b Bounds) Check(path string, e Extent) (errs Errors) {
	switch {
	case e.longest > b.Entries:
		errs.Addf(join(path, e.longestPath), "must have at most %d entries, got %d", b.Entries, e.longest)
	case e.Entries > b.TotalEntries:
		errs.Addf(join(path, e.longestPath), "has %d entries, and all maps and lists together must have at most %d, "+
			"got %d: remove some, or split the object", e.longest, b.TotalEntries, e.Entries)
	case e.keyBytes > 0:
		errs.Addf(join(path, e.keyPath), "keys must have at most %d bytes, got %d", MaxKeyBytes, e.keyBytes)
	}

	return errs
}

// Measure returns the extent of a spec, or of a part of one.
func Measure(spec any) Extent { return measureValue(reflect.ValueOf(spec)) }

func measureValue(v reflect.Value) (e Extent) {
	switch v.Kind() {
	case reflect.String:
		e.Bytes = v.Len()
	case reflect.Pointer, reflect.Interface:
		return measureValue(v.Elem())
	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Field(i); field.CanInterface() {
				e.AddPart(measureValue(field), func() string { return getJSONName(v.Type().Field(i)) })
			}
		}
	case reflect.Slice:
		for i := range v.Len() {
			e.AddPart(measureValue(v.Index(i)), func() string { return index("", i) })
		}

		e.AddEntries(v.Len())
	case reflect.Map:
		for entry := v.MapRange(); entry.Next(); {
			key := entry.Key().String()
			e.Bytes += len(key)
			e.AddPart(measureValue(entry.Value()), func() string { return keyPath(key) })

			if len(key) > max(MaxKeyBytes, e.keyBytes) {
				e.keyBytes = len(key)
				e.keyPath = ""
			}
		}

		e.AddEntries(v.Len())
	}

	return e
}

// getJSONName returns the name of a field, which is empty for an embedded struct.
func getJSONName(f reflect.StructField) string {
	name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
	return name
}

// checkSpecSize bounds the texts of a spec, whose extent is e.
func checkSpecSize(spec any, e Extent) (errs Errors) {
	most, advice := MaxSpecBytes, "remove some, or split the object"

	switch spec.(type) {
	case *ConfigSpec, *SecretSpec:
		return nil // checkData counts binary data without its base64
	case *AppSpec, *JobSpec:
		most, advice = MaxWorkloadBytes, "move large ones to a config, and use it in files or mounts"
	}

	if e.Bytes > most {
		field, size := findLargestField(reflect.ValueOf(spec).Elem())
		errs.Addf(join("spec", field), "has %d bytes, and all texts together must have at most %d, got %d: %s",
			size, most, e.Bytes, advice)
	}

	return errs
}

// Limits of apps and jobs, whose specs the cluster copies into each pod, rollout and run.
const (
	// MaxWorkloadBytes limits the texts of one spec.
	MaxWorkloadBytes = 128 << 10
	// maxCopiedBytes limits the copies in all pods, also without a quota. It is the default of quota.object_bytes.
	maxCopiedBytes = 64 << 20
	// entryOverhead is about what an entry of a map or list takes besides its texts.
	entryOverhead = 32
)

// checkCopies bounds the copies of the spec of an app or job, in the number of pods that countField declares.
func checkCopies(spec any, countField string, pods int) error {
	var errs Errors

	e := Measure(spec)
	perPod := max(1, e.Bytes+e.Entries*entryOverhead)

	if most := maxCopiedBytes / perPod; pods > most {
		errs.Addf(countField, "must be at most %d, got %d: each pod has a copy of the spec with %d bytes, and all "+
			"copies can have %s; move large texts to a config", most, pods, perPod, Size(maxCopiedBytes))
	}

	return errs.Err()
}

// findLargestField returns the field of a struct with the most text.
func findLargestField(v reflect.Value) (name string, size int) {
	for _, f := range reflect.VisibleFields(v.Type()) {
		// An embedded struct has no name that an error could show. Its fields are visited one by one.
		if n := measureValue(v.FieldByIndex(f.Index)).Bytes; n > size && !f.Anonymous {
			name = getJSONName(f)
			size = n
		}
	}

	return name, size
}

// maxInheritedEntries limits the entries of the defaults of a route, times its rules.
const maxInheritedEntries = 20_000

// checkInherited bounds the defaults of a route, which servers and edges copy into each of its rules.
func (s RouteSpec) checkInherited() error {
	rules := len(s.Paths)
	if e := Measure(s.Defaults); rules*e.Entries > maxInheritedEntries || rules*e.Bytes > MaxSpecBytes {
		return fmt.Errorf("must have at most %d entries and %d bytes, got %d and %d: each of the %d rules has a copy; "+
			"remove some, or split the route", maxInheritedEntries/rules, MaxSpecBytes/rules, e.Entries, e.Bytes, rules)
	}

	return nil
}
