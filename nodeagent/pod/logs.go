package pod

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/logtail"
)

// ReadLogTail returns the last lines of a container, without values of secrets. ok is false if the node does not have
// the pod, or the pod lacks the container.
func (m *Manager) ReadLogTail(uid, container string) (lines []string, ok bool) {
	v, _, _ := m.View(uid)

	run, ok := v.Containers[container]
	if !ok {
		return nil, false
	}

	return m.cfg.readLogTail(v.pod, container, LogPath(m.cfg.logDir(v.pod), container, run.Attempt)), true
}

// ReadLoggedError returns an error that the main container of a pod has logged in the last five minutes, or nil. One
// of the previous run comes first, because it may tell why that has ended.
func (m *Manager) ReadLoggedError(uid string) *api.LoggedError {
	v, ok, _ := m.View(uid)
	if !ok {
		return nil
	}

	redact := func(lines []string) []string { return m.cfg.redactSecrets(v.pod, lines) }
	current := v.Containers[api.MainContainer].Attempt

	for attempt := max(0, current-1); attempt <= current; attempt++ {
		path := LogPath(m.cfg.logDir(v.pod), api.MainContainer, attempt)
		if lines, at := logtail.ReadError(path, time.Now().Add(-5*time.Minute), redact); len(lines) > 0 {
			return &api.LoggedError{At: at, Log: lines}
		}
	}

	return nil
}

// readLogTail returns the lines of a container's log that explain a failure best, without values of secrets.
func (c *Config) readLogTail(p *api.Pod, container, path string) []string {
	h := api.Deref(p.Spec.All()[container].Health)
	checkPaths := []string{h.HTTP, api.Deref(h.Start).HTTP, api.Deref(h.Ready).HTTP, api.Deref(h.Live).HTTP}

	return logtail.Read(path, checkPaths, func(lines []string) []string { return c.redactSecrets(p, lines) })
}

// logOwnerFile is the file beside the logs of a pod that has the api.PodLog.
const logOwnerFile = "pod.json"

// recordLogOwner writes to which pod the logs in its directory belong, so that they can be found after the pod was
// deleted. It does nothing if the pod has no logs. The time of the file shows when the pod was last on the node.
func (w *worker) recordLogOwner() {
	// An agent without a log directory keeps no logs.
	if w.cfg.Logs == "" {
		return
	}

	dir := w.cfg.logDir(&w.pod)
	if _, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) {
		return
	}

	if err := writeLogOwner(dir, &w.pod, w.record.Status.EndedAt); err != nil {
		w.log.Warn("owner of the pod's logs not recorded: they cannot be read after the pod was replaced", "error", err)
	}
}

// writeLogOwner does not wait for the disk: neither do the logs, and it would delay every start of a container.
func writeLogOwner(dir string, p *api.Pod, endedAt time.Time) error {
	encoded, err := json.Marshal(api.PodLog{
		Namespace: p.Meta.Namespace,
		Pod:       p.Meta.Name,
		UID:       p.Meta.UID,
		App:       p.Spec.App,
		Job:       p.Spec.Job,
		Run:       p.Spec.Run,
		Revision:  p.Spec.Revision,
		Ordinal:   p.Spec.Ordinal,
		CreatedAt: p.Meta.CreatedAt,
		EndedAt:   endedAt,
	})
	if err != nil {
		return err
	}

	return atomicfile.WriteVolatile(filepath.Join(dir, logOwnerFile), encoded)
}

// ReadLogOwner returns the pod whose logs are in a directory below Config.Logs.
func ReadLogOwner(dir string) (owner api.PodLog, err error) {
	encoded, err := os.ReadFile(filepath.Join(dir, logOwnerFile))
	if err != nil {
		return owner, fmt.Errorf("read the owner of logs: %w", err)
	}

	if err := json.Unmarshal(encoded, &owner); err != nil {
		return owner, fmt.Errorf("decode the owner of the logs in %s: %w", dir, err)
	}

	return owner, nil
}

// LogDir returns the directory with the logs of a pod below root. Its name and those of the files are the same as
// those of the kubelet, <namespace>_<pod>_<UUID>/<container>/<run>.log, so log collectors know the owner of each line.
func LogDir(root string, pod api.Ref, uid string) string {
	return filepath.Join(root, pod.Namespace+"_"+pod.Name+"_"+formatUUID(uid))
}

// FindLogDir returns the directory with the logs of a pod of which only the UID is known, or "".
func FindLogDir(root, uid string) string {
	found, _ := filepath.Glob(filepath.Join(root, "*_"+formatUUID(uid)))
	if len(found) == 0 {
		return ""
	}

	return found[0]
}

// LogPath returns the log file of one run of a container, in the directory of its pod.
func LogPath(dir, container string, attempt int) string {
	return filepath.Join(dir, container, strconv.Itoa(attempt)+".log")
}

// formatUUID writes the first 16 characters of a UID as a UUID, because many collectors accept only that in a path.
func formatUUID(uid string) string {
	var b [16]byte
	copy(b[:], uid)

	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

func (c *Config) logDir(p *api.Pod) string { return LogDir(c.Logs, p.Ref(), p.Meta.UID) }

// removeOldLogs removes the logs of a container's earliest runs, so that those up to the attempt previous take at
// most as much as one full log. The log of that attempt always stays.
func (w *worker) removeOldLogs(container string, previous int) {
	// Each file counts as at least minFileSize, which limits the number of tiny files that a crash loop leaves.
	const maxSize, minFileSize = 30 << 20, 64 << 10

	dir := filepath.Join(w.cfg.logDir(&w.pod), container)
	entries, _ := os.ReadDir(dir) // the first run has no directory

	parseAttempt := func(e os.DirEntry) int {
		number, _, _ := strings.Cut(e.Name(), ".")
		attempt, _ := strconv.Atoi(number)

		return attempt
	}
	slices.SortStableFunc(entries, func(a, b os.DirEntry) int { return parseAttempt(b) - parseAttempt(a) })

	var total int64

	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			total += max(info.Size(), minFileSize)
		}

		if total <= maxSize || parseAttempt(e) >= previous {
			continue
		}

		if err := os.Remove(filepath.Join(dir, e.Name())); err != nil {
			w.log.Debug("old log not removed", "error", err)
		}
	}
}

// minSecretLength is the shortest value that is redacted. Shorter ones may be common words.
const minSecretLength = 6

// redactSecrets removes a pod's secrets and identity tokens from lines that its programs have
// printed, because users who may read the pod's status may not read its secrets.
func (c *Config) redactSecrets(p *api.Pod, lines []string) []string {
	// Contents has the values of configs and secrets. Only tests run without it.
	if c.Contents == nil || len(lines) == 0 {
		return lines
	}

	if len(p.Spec.Identities) > 0 {
		for i, line := range lines {
			lines[i] = tokenPattern.ReplaceAllString(line, "(secret)")
		}
	}

	values := c.listSecretValues(p)

	for i, line := range lines {
		for _, v := range values {
			line = strings.ReplaceAll(line, v, "(secret)")
		}

		lines[i] = line
	}

	return redactBase64(lines, values)
}

// listSecretValues returns the texts that reveal a secret of a pod.
func (c *Config) listSecretValues(p *api.Pod) (values []string) {
	for name, keys := range c.Contents.Cached(p) {
		if !strings.HasPrefix(name, content.KindSecret+"/") {
			continue
		}

		for _, v := range keys {
			// The log is searched line by line, so a value with several lines, such as a key, would never match as a
			// whole.
			for line := range strings.Lines(string(v.Bytes())) {
				line = strings.TrimSpace(line)
				if len(line) >= minSecretLength {
					values = append(values, listSpellings(line)...)
				}
			}
		}
	}

	// Longer values first, because they may contain shorter ones.
	slices.SortFunc(values, func(a, b string) int { return cmp.Or(len(b)-len(a), strings.Compare(a, b)) })

	return values
}

// listSpellings returns a value as it is, and as programs print it in a URL, in JSON and in a quoted string.
func listSpellings(value string) []string {
	unquote := func(quoted string) string { return quoted[1 : len(quoted)-1] }
	inJSON, _ := json.Marshal(value) // a string cannot fail

	return slices.Compact([]string{
		value,
		url.QueryEscape(value),
		url.PathEscape(value),
		url.User(value).String(),
		unquote(string(inJSON)),
		unquote(strconv.Quote(value)),
	})
}

// base64Pattern matches the words that could be base64 of minSecretLength bytes or more, in either alphabet.
var base64Pattern = regexp.MustCompile(`[\w+/-]{8,}=*`)

// redactBase64 removes the words from lines that are base64 of a part of a value. It decodes the words, because a value
// is often encoded together with other text, as in a header for basic auth, or wrapped over several lines.
func redactBase64(lines, values []string) []string {
	if len(values) == 0 {
		return lines
	}

	parts := map[string]bool{}

	for _, v := range values {
		for start := 0; start < len(v); start += minSecretLength {
			parts[v[min(start, len(v)-minSecretLength):][:minSecretLength]] = true
		}
	}

	normalize := strings.NewReplacer("-", "+", "_", "/", "=", "")
	redact := func(word string) string {
		// The encoded text may begin anywhere in the word, and base64 has groups of four characters.
		for offset := range 4 {
			decoded, _ := base64.RawStdEncoding.DecodeString(normalize.Replace(word[offset:])) // the start is enough

			for ; len(decoded) >= minSecretLength; decoded = decoded[1:] {
				if parts[string(decoded[:minSecretLength])] {
					return "(secret)"
				}
			}
		}

		return word
	}

	for i, line := range lines {
		lines[i] = base64Pattern.ReplaceAllStringFunc(line, redact)
	}

	return lines
}
