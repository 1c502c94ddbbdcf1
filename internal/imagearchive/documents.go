package imagearchive

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// Documents bounds the memory and time for decoding the indexes, manifests and configs of one image or archive,
// wherever they come from. The zero value is ready for use, by one goroutine.
type Documents struct{ cost int }

// Read returns a JSON document that is safe to decode.
func (d *Documents) Read(from io.Reader) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(from, maxDocumentSize+1))
	if err != nil {
		return nil, err
	}

	return text, d.check(text)
}

// Decode reads a document into a value.
func (d *Documents) Decode(from io.Reader, into any) error {
	text, err := d.Read(from)
	if err != nil {
		return err
	}

	return json.Unmarshal(text, into)
}

func (d *Documents) check(text []byte) error {
	const valueCost = 120 // bytes of an empty descriptor in memory; as JSON it has 3

	values := wire.CountValues(text)
	d.cost += len(text) + values*valueCost

	switch {
	case len(text) > maxDocumentSize:
		return fmt.Errorf("a manifest or config has more than %d bytes", maxDocumentSize)
	case values > maxValues:
		return fmt.Errorf("a manifest or config has %d values, and at most %d are allowed", values, maxValues)
	case d.cost > maxDocumentsSize:
		return fmt.Errorf("the manifests and configs take more than %d MiB", maxDocumentsSize>>20)
	}

	// containerd decodes a document that is embedded in its descriptor, without opening a blob.
	var embedded struct {
		Manifests, Layers []struct{ Data []byte }
		Config            struct{ Data []byte }
	}

	_ = json.Unmarshal(text, &embedded) // decoding it fails for the caller, too

	for _, part := range slices.Concat(embedded.Manifests, append(embedded.Layers, embedded.Config)) {
		if len(part.Data) == 0 {
			continue
		}

		if err := d.check(part.Data); err != nil {
			return err
		}
	}

	return nil
}
