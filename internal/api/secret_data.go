package api

import "cmp"

// A database keeps the password of its first start, and generated values stay with the name of their secret and key.
// So an app for which FindProtectedVolume finds a volume must not get the values that ListNewPasswords returns.
// Admission checks that for the write of an app, and the provider for the renames that only a plan can see.

// HasProtectedData reports whether a volume has data, and deletion protection. v may be nil. clusterd unprotect does
// not count: it gives up the data, and says nothing about an app that keeps it.
func (v *Volume) HasProtectedData() bool { return v.HasData() && HasDeletionProtection(v) }

// HasData reports whether a volume has had data or is being restored, and is not being deleted. v may be nil. The
// volume of a storage driver has a size in its status once the driver has created it.
func (v *Volume) HasData() bool {
	if v == nil || v.Meta.IsDeleting() {
		return false
	}

	return v.Status.Data.HasExisted() || v.Status.RestoreFrom != nil || v.Status.Driver.Size != ""
}

// FindProtectedVolume returns the first volume with protected data to which the pods write, or nil. The volume of
// ordinal 0 stands for all ordinals. read returns the volume of the mount in a field, or nil to skip it.
func (t PodTemplate) FindProtectedVolume(read func(field, name string) *Volume) (found *Volume) {
	t.EachMount(func(field, _ string, m Mount) {
		if found != nil || m.Volume == "" || Deref(m.ReadOnly) {
			return
		}

		if m.Size != "" {
			m.Volume = VolumeOfOrdinal(m.Volume, 0)
		}

		if v := read(field, m.Volume); v.HasProtectedData() {
			found = v
		}
	})

	return found
}

// ListNewPasswords returns the generated keys of the reference was, for which the reference is has a generated value of
// the same version. Another version is the user's consent to a new value. before and after are generate of their
// secrets.
func ListNewPasswords(was, is ContentUse, before, after map[string]Generate) (keys []string) {
	for _, key := range sortedKeys(before) {
		next, isGenerated := after[cmp.Or(is.Key, key)] // a mount has all keys, each under its own name
		isUsed := was.Key == "" || was.Key == key

		if isUsed && isGenerated && Deref(next.Version) == Deref(before[key].Version) {
			keys = append(keys, key)
		}
	}

	return keys
}
