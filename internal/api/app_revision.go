package api

import "time"

// TemplateRevision is Revision without restarts, and without the configs and secrets that the app follows by name.
// Only a write of the spec changes it. Call it on an effective spec.
func (s AppSpec) TemplateRevision() string { return s.Revision(nil, time.Time{}) }

// Resolve returns the effective spec of a declared one, for the defaults of a namespace and the digests of images.
// Both may be nil.
func (s AppSpec) Resolve(defaults *Defaults, digests map[string]string) AppSpec {
	return Clone(s).In(defaults).WithDefaults().Pinned(digests)
}

// Resolve is AppSpec.Resolve without digests, for a later or an earlier spec of an existing app. The app keeps its
// built-in defaults: see KeepDefaults.
func (a *App) Resolve(spec AppSpec, defaults *Defaults) AppSpec {
	declared, stored := a.Spec.PodTemplate, a.Effective.PodTemplate
	recomputed := a.Spec.Resolve(new(DefaultsOf(declared, stored)), DigestsOf(declared, stored))

	effective := spec.Resolve(defaults, nil)
	KeepDefaults(&effective, spec, a.Effective, recomputed)

	return effective
}

// DefaultsOf returns the cpu and memory that a template got from its namespace. Both templates must belong to the
// same object.
func DefaultsOf(declared, effective PodTemplate) (d Defaults) {
	builtIn := Clone(declared).withDefaults().All()

	for name, c := range effective.All() {
		plain := builtIn[name]
		if c.CPU != plain.CPU {
			d.CPU = c.CPU
		}

		// Scratch space in memory can raise the reservation of a container, so the lowest one is the default.
		isInherited := c.Memory != plain.Memory || c.MemoryLimit() != plain.MemoryLimit()
		isLowest := d.Memory == "" || c.Memory.Bytes() < d.Memory.Bytes()

		if isInherited && isLowest {
			d.Memory = c.Memory
		}
	}

	return d
}

// NeedsNewDefaults reports whether a container no longer declares the cpu or memory that it did in previous.
func (t PodTemplate) NeedsNewDefaults(previous PodTemplate) bool {
	before := previous.All()

	for name, c := range t.All() {
		dropsCPU := c.CPU == "" && before[name].CPU != ""
		dropsMemory := c.Memory == "" && before[name].Memory != ""

		if dropsCPU || dropsMemory {
			return true
		}
	}

	return false
}
