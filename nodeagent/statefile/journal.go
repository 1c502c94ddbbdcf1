package statefile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"reflect"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
)

// Journal is a file with a map, of which a write saves only the changed entries. Values are compared with ==, so
// they are usually pointers to objects that never change. A zero value counts as absent.
//
// Each line is a JSON object. The first has all entries, and each further one the changes of one write, with null
// for a removed entry. The file is replaced once the changes are larger than its first line. A B+tree such as bbolt
// would write several pages for each changed entry.
type Journal[V comparable] struct {
	Path string

	saved map[string]V // nil if the next write must replace the file
	room  int          // bytes that may still be appended
}

// minJournalRoom keeps a small journal from being replaced all the time.
const minJournalRoom = 64 << 10

// Read returns the entries of the last complete write, or nil if the file is missing or unreadable. A missing file is
// not an error. Of an unreadable one it keeps a copy.
func (j *Journal[V]) Read() (map[string]V, error) {
	content, err := os.ReadFile(j.Path)
	if err != nil {
		return nil, keepAfter(err, j.Path)
	}

	entries := map[string]V{}
	lines := bytes.Split(bytes.TrimSuffix(content, []byte("\n")), []byte("\n"))

	for i, line := range lines {
		var changes map[string]V

		// Before a downgrade, a later version has written the line.
		err := wire.Receive(migrate.UpgradeJournal(reflect.TypeOf(changes), line), &changes, api.Versions{})

		// A power cut or a full disk has interrupted the last write. Valid JSON is complete, and only has other types.
		if err != nil && i > 0 && i == len(lines)-1 && !json.Valid(line) {
			break
		}

		if err != nil {
			return nil, keepAfter(fmt.Errorf("decode line %d of %s: %w", i+1, j.Path, err), j.Path)
		}

		maps.Copy(entries, changes)
	}

	var absent V

	maps.DeleteFunc(entries, func(_ string, v V) bool { return v == absent })

	return entries, nil
}

// Write saves the entries durably. The caller must not change the map afterwards. Calls must not overlap.
func (j *Journal[V]) Write(entries map[string]V) error {
	// Nothing may follow an incomplete line, so the first write, and the one after a failure, do not append.
	if j.saved == nil {
		return j.Replace(entries)
	}

	changes := map[string]any{}

	for key, value := range entries {
		if j.saved[key] != value {
			changes[key] = value
		}
	}

	for key := range j.saved {
		if _, exists := entries[key]; !exists {
			changes[key] = nil
		}
	}

	if len(changes) == 0 {
		return nil
	}

	line, err := j.encodeLine(changes)
	if err != nil {
		return err
	}

	if len(line) > j.room {
		return j.Replace(entries)
	}

	if err := appendDurably(j.Path, line); err != nil {
		// The file may be gone, or end in a part of this line.
		return j.Replace(entries)
	}

	j.saved = entries
	j.room -= len(line)

	return nil
}

// Replace is like Write, but leaves no earlier entries in the file.
func (j *Journal[V]) Replace(entries map[string]V) error {
	j.saved = nil

	line, err := j.encodeLine(entries)
	if err != nil {
		return err
	}

	if err := replaceFile(j.Path, line); err != nil {
		return err
	}

	j.saved = entries
	j.room = max(len(line), minJournalRoom)

	return nil
}

func (j *Journal[V]) encodeLine(entries any) ([]byte, error) {
	line, err := json.Marshal(entries)
	if err != nil {
		return nil, fmt.Errorf("encode %s: %w", j.Path, err)
	}

	return append(line, '\n'), nil
}

// appendDurably appends to a file that must exist.
func appendDurably(path string, line []byte) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}

	_, err = file.Write(line)

	return errors.Join(err, file.Sync(), file.Close())
}
