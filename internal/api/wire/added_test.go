package wire

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestFirstFieldsExist(t *testing.T) {
	for kind, first := range firstFields {
		paths := FieldsOf(kind.Info().Spec).listPaths()

		for path := range strings.FieldsSeq(first) {
			if !slices.Contains(paths, path) || slices.Contains(ListAddedFields(), kind.Info().Name+"."+path) {
				t.Errorf("%s.%s does not exist, or counts as added", kind.Info().Name, path)
			}
		}
	}
}

func TestHasField(t *testing.T) {
	spec := []byte(`{"app":"web","ports":{"node_port":{"port":80},"b":{"port":81,"target":"http"}}}`)

	for path, want := range map[string]bool{"app": true, "ip": false, "ports.target": true, "ports.node_port": false} {
		if got := HasField(reflect.TypeFor[api.ServiceSpec](), spec, path); got != want {
			t.Errorf("%s: got %t, want %t", path, got, want)
		}
	}
}
