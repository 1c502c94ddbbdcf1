package api

// ContentSource gives access to the configs and secrets of a namespace, and to their versions. A version is an
// immutable Content, identified by its hash. The maps have such hashes by config/NAME or secret/NAME, which is also the
// form of each parameter named "of".
type ContentSource struct {
	Namespace string
	// Used has the versions that earlier pods have used, the preferred ones first.
	Used []map[string]string
	// Kept has the old versions that an app keeps until another workload has run with the new ones, see HeldSecret.
	Kept map[string]string
	// Find returns an object, or nil.
	Find func(Ref) Any
	// ListVersions returns the versions of a config or secret, such as config/web.
	ListVersions func(of string) []*Content
}

// Resolve finds the versions for the pods of a template. Unless the template names a version, the order of preference
// is: the kept version, the declared (current) one, the used ones, and the one at which the config or secret was
// deleted. A version that lacks a key which the template needs is skipped.
func (s ContentSource) Resolve(t PodTemplate) ResolvedContents {
	// The callback runs once for each config or secret, and gets the template's first reference to it.
	return resolveUses(t, func(first ContentUse) []ContentCandidate {
		of := first.Of
		if first.Version != "" {
			return s.findVersion(of, first.Version)
		}

		versions := s.ListVersions(of)

		candidates := s.findVersion(of, s.Kept[of])
		if candidates != nil {
			candidates[0].IsKept = true
		}

		candidates = append(candidates, s.findDeclared(of, versions)...)
		for _, contents := range s.Used {
			candidates = append(candidates, s.findVersion(of, contents[of])...)
		}

		if v := DeletedVersion(versions); v != nil {
			candidates = append(candidates, v.Spec.Candidate())
		}

		return candidates
	})
}

// findVersion returns a version if it exists.
func (s ContentSource) findVersion(of, hash string) []ContentCandidate {
	v, exists := s.Find(Contents.Ref(s.Namespace, ContentName(of, hash))).(*Content)
	if !exists {
		return nil
	}

	return []ContentCandidate{v.Spec.Candidate()}
}

// findDeclared returns the current version of a config or secret if that exists.
func (s ContentSource) findDeclared(of string, versions []*Content) []ContentCandidate {
	var declared ContentCandidate

	switch o := s.Find(ContentRef(s.Namespace, of)).(type) {
	case *Config:
		declared = o.Spec.FindContent(of, versions).Candidate()
	case *Secret:
		// The spec of a stored secret has no values, so its keys and sizes come from its version (decision 6).
		declared.Hash = o.Spec.Hash
		if stored := s.findVersion(of, o.Spec.Hash); stored != nil {
			declared = stored[0]
		}
	default:
		return nil
	}

	declared.Declared = true

	return []ContentCandidate{declared}
}

// DeletedVersion returns the version at which a config or secret was last deleted, or nil.
func DeletedVersion(versions []*Content) (last *Content) {
	for _, v := range versions {
		at := v.Status.DeletedAt
		if at.IsZero() {
			continue
		}

		if last == nil || at.After(last.Status.DeletedAt) {
			last = v
		}
	}

	return last
}

// ListRolloutContents returns the versions that the rollouts of an app used: those of the complete rollouts,
// newest first, and then those of the current rollout.
func (s *AppStatus) ListRolloutContents() (versions []map[string]string) {
	for r := range s.rollouts {
		if r.Phase == RolloutComplete {
			versions = append(versions, r.Contents)
		}
	}

	return append(versions, s.Rollout.Contents)
}
