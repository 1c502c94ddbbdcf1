package mirror

import (
	"encoding/json"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// content returns the JSON of a file.
type content func() ([]byte, error)

func (c content) MarshalJSON() ([]byte, error) { return c() }

// listEncoder encodes the successive states of a list. It reuses the JSON of unchanged objects, because encoding
// takes far longer than writing the file. Calls must not overlap.
type listEncoder[O api.Any] struct {
	previous map[api.Any][]byte
	size     int // of the previous list in bytes
}

func (e *listEncoder[O]) encode(objects []O) (_ []byte, err error) {
	encoded := make(map[api.Any][]byte, len(objects))
	list := append(make([]byte, 0, e.size+e.size/16), '[')

	for i, o := range objects {
		text := e.previous[o]
		if text == nil {
			if text, err = json.Marshal(o); err != nil {
				return nil, err
			}
		}

		if i > 0 {
			list = append(list, ',')
		}

		list = append(list, text...)
		encoded[o] = text
	}

	e.previous = encoded
	e.size = len(list)

	return append(list, ']'), nil
}
