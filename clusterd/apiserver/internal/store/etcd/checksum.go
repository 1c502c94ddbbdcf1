package etcd

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// etcd has no checksums in its database, and a changed byte can leave valid JSON, such as "replicas":0. So a JSON
// object or array is stored with a CRC-32C of its key and value. Each bit of it is a tab or a line feed after the
// value. To a reader that knows no checksums, such as an older server or jq, that is white space (decision 143).

const (
	checksumSize = 32
	zeroBit      = '\t'
	oneBit       = '\n'
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// addChecksum returns what etcd stores for a value. Other values than JSON stay as they are, because white space would
// change them. The only long one has the keys of the cluster, whose encryption detects changes.
func addChecksum(key string, value []byte) string {
	isContainer := len(value) > 0 && (value[0] == '{' || value[0] == '[')
	if !isContainer || !json.Valid(value) {
		return string(value)
	}

	checksum := computeChecksum(key, value)

	return string(value) + string(checksum[:])
}

// verifyChecksum returns a stored entry without its checksum, or an error if they do not match. An entry without a
// checksum is returned as it is.
func verifyChecksum(e store.Entry) (store.Entry, error) {
	end := max(0, len(e.Value)-checksumSize)
	value, stored := e.Value[:end:end], e.Value[end:]

	// One changed byte must not hide the checksum. A value without one ends with at least two other characters.
	bits := bytes.Count(stored, []byte{zeroBit}) + bytes.Count(stored, []byte{oneBit})
	if bits < checksumSize-1 {
		return e, nil
	}

	if want := computeChecksum(e.Key, value); !bytes.Equal(stored, want[:]) {
		return store.Entry{}, fmt.Errorf("the value of %q does not match its checksum", e.Key)
	}

	e.Value = value

	return e, nil
}

func computeChecksum(key string, value []byte) (encoded [checksumSize]byte) {
	sum := crc32.Update(crc32.Checksum([]byte(key), castagnoli), castagnoli, value)

	for i := range encoded {
		encoded[i] = zeroBit
		if sum>>i&1 == 1 {
			encoded[i] = oneBit
		}
	}

	return encoded
}
