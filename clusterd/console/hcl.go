package console

import (
	"encoding/json"
	"io"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/hclprint"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/declarable"
)

// serveHCL answers with the resource blocks that declare the objects of the request, one for each.
func serveHCL(w http.ResponseWriter, r *http.Request) {
	var objects []json.RawMessage
	if err := readBody(w, r, &objects); err != nil {
		respondError(w, err)
		return
	}

	blocks := make([]string, len(objects))
	for i, text := range objects {
		o, err := decodeObject(text)
		if err != nil {
			respondError(w, err)
			return
		}

		blocks[i] = hclprint.FormatResource(o)
	}

	respond(w, blocks)
}

func readBody(w http.ResponseWriter, r *http.Request, to any) error {
	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	if err != nil {
		return err
	}

	return json.Unmarshal(b, to)
}

func decodeObject(text []byte) (api.Any, error) {
	var head struct {
		Kind string `json:"kind"`
	}

	if err := json.Unmarshal(text, &head); err != nil {
		return nil, err
	}

	k, err := api.Lookup(head.Kind)
	if err != nil {
		return nil, err
	}

	o := k.New()
	if err := json.Unmarshal(text, o); err != nil {
		return nil, err
	}

	return o, declarable.Check(o)
}
