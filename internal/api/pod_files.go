package api

import (
	"encoding/base64"
	"fmt"
)

// A node writes files for a pod that neither a cgroup nor a quota counts:
//   - one stored copy of each config and secret that the pod uses
//   - another copy for each use in a container: as a variable, a file or a mounted directory
//   - files with inline content, mount points, and the directories above them
//
// Together they have one budget, which admission, the controllers and the node compute alike. See decision 116.

const (
	// pageSize is the least that a file or directory takes, on a disk and in memory.
	pageSize = 4 << 10

	minFileBudget = 1 << 20
	// MaxFileBudget is the budget of a pod with enough memory, such as the default.
	MaxFileBudget = 8 << 20
	// memoryPerFileByte ties the budget to the reserved memory, so that quotas and the capacity of a node bound it
	// for any number of pods. The file system for secrets has half of the node's memory, and so cannot fill up.
	memoryPerFileByte = 4
)

// Footprint is what a version of a config or secret takes on a node. Whole pages hide the length of a password.
type Footprint struct {
	Stored    int64            `json:"stored,omitempty" doc:"Bytes of the copy that the node keeps for each pod."`
	Mounted   int64            `json:"mounted,omitempty" doc:"Bytes of the files and directories in each mount."`
	LargeKeys map[string]int64 `json:"large_keys,omitempty" doc:"Bytes of each file or variable, for keys with more than 4Ki."`
}

func roundToPages(bytes int) int64 { return int64(max(1, (bytes+pageSize-1)/pageSize)) * pageSize }

// NewFootprint returns the footprint of values with these sizes in bytes, by key.
func NewFootprint(sizes map[string]int) (f Footprint) {
	// The stored copy has each key with its value in base64. keyOverhead allows for the punctuation around them.
	const keyOverhead = 8

	stored := 0
	dirs := map[string]bool{}

	for key, size := range sizes {
		stored += keyOverhead + len(key) + base64.StdEncoding.EncodedLen(size)
		f.Mounted += roundToPages(size) + addDirectories(dirs, key)

		// MeasureFiles counts at least one page for each key, so smaller ones need no entry.
		if size <= pageSize {
			continue
		}

		if f.LargeKeys == nil {
			f.LargeKeys = map[string]int64{}
		}

		f.LargeKeys[key] = roundToPages(size)
	}

	f.Stored = roundToPages(stored)

	return f
}

// MeasureData returns the footprint of texts, and of binary data as base64 text.
func MeasureData(data, binary map[string]string) Footprint {
	return NewFootprint(MeasureKeys(data, binary))
}

// addDirectories adds the directories above a path to a set, and returns the bytes of the new ones.
func addDirectories(dirs map[string]bool, p string) (bytes int64) {
	for dir := cutLastName(p); dir != "" && !dirs[dir]; dir = cutLastName(dir) {
		dirs[dir] = true
		bytes += pageSize
	}

	return bytes
}

// FileBudget returns how many bytes a node writes for a pod at most. Call it on an effective template.
func (t PodTemplate) FileBudget() int64 {
	_, memory := t.Requests()
	wholePages := memory / memoryPerFileByte / pageSize

	return min(max(wholePages*pageSize, minFileBudget), MaxFileBudget)
}

// FileUse is what a node writes for a pod.
type FileUse struct {
	Bytes, Budget int64
	Field         string // takes the most, such as sidecars.proxy.files
	Of            string // config or secret that takes the most, such as config/web; "" if there is none
}

// MeasureFiles returns what a node writes for a pod of an effective template. footprints has the versions by config or
// secret, such as config/web. Missing ones count with the least that they can take.
func (t PodTemplate) MeasureFiles(footprints map[string]Footprint) FileUse {
	// Each use is counted in both maps, so that an error can name the largest field and the largest config or secret.
	byField := map[string]int64{}
	byContent := map[string]int64{}

	// measureCopy returns the bytes of one use of a config or secret, and adds them to byContent. A reference without
	// a key is a directory with all its keys.
	measureCopy := func(prefix, ref string) int64 {
		if ref == "" {
			return 0
		}

		name, key, _ := ContentKey(ref)
		of := prefix + name

		bytes := max(pageSize, footprints[of].LargeKeys[key])
		if key == "" {
			bytes += footprints[of].Mounted
		}

		byContent[of] += bytes

		return bytes
	}

	measureContainer := func(at string, c Container) {
		dirs := map[string]bool{} // of mount points

		for _, ref := range c.Secrets {
			byField[at+"secrets"] += measureCopy(secretPrefix, ref)
		}

		for _, ref := range c.Configs {
			byField[at+"configs"] += measureCopy(configPrefix, ref)
		}

		// A file has either a copy or inline content, so max selects the one that it has.
		for target, f := range c.Files {
			copied := measureCopy(secretPrefix, f.Secret) + measureCopy(configPrefix, f.Config)
			byField[at+"files"] += max(copied, roundToPages(len(f.Content))) + addDirectories(dirs, target)
		}

		// A mount without a copy, such as that of a volume, still takes a page for its mount point.
		for target, m := range c.Mounts {
			copied := measureCopy(secretPrefix, m.Secret) + measureCopy(configPrefix, m.Config)
			byField[at+"mounts"] += max(copied, pageSize) + addDirectories(dirs, target)
		}
	}

	measureContainer("", t.Container)

	for i, c := range t.Init {
		measureContainer(InitPath(i)+".", c.Container())
	}

	for name, c := range t.Sidecars {
		measureContainer("sidecars."+name+".", c)
	}

	if t.PullSecret != "" {
		// The pull secret has only its stored copy, which is added below. This entry lets Field name pull_secret if no
		// other field takes anything.
		byField["pull_secret"] = 0
	}

	use := FileUse{Budget: t.FileBudget(), Field: findLargest(byField)}
	for _, bytes := range byField {
		use.Bytes += bytes
	}

	for of, f := range footprints {
		use.Bytes += f.Stored
		byContent[of] += f.Stored
	}

	use.Of = findLargest(byContent)

	return use
}

// findLargest returns the first key with the largest value, or "".
func findLargest[N int | int64](sizes map[string]N) (largest string) {
	for _, key := range sortedKeys(sizes) {
		if largest == "" || sizes[key] > sizes[largest] {
			largest = key
		}
	}

	return largest
}

// Excess returns by how many bytes the pod exceeds its budget. It is not positive if the pod fits.
func (u FileUse) Excess() int64 { return u.Bytes - u.Budget }

// DescribeExcess returns the size and the limit of a pod that exceeds its budget, and the way out.
func (u FileUse) DescribeExcess() string {
	advice := "remove entries of " + u.Field
	if u.Of != "" {
		advice += ", or shrink " + ContentUse{Of: u.Of}.Noun()
	}

	if u.Bytes <= MaxFileBudget {
		const mebibyte = 1 << 20

		advice += fmt.Sprintf(", or raise memory to %dMi", (u.Bytes*memoryPerFileByte+mebibyte-1)/mebibyte)
	}

	return fmt.Sprintf("all copies of the pod's files, configs and secrets take at least %s, but the limit is %s "+
		"(a quarter of its memory, and at most %s): %s", Size(u.Bytes), Size(u.Budget), Size(MaxFileBudget), advice)
}
