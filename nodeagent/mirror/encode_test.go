package mirror

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestOnlyChangedObjectsAreEncodedAgain(t *testing.T) {
	var encoder listEncoder[*api.Service]

	services := make([]*api.Service, 200)
	for i := range services {
		services[i] = &api.Service{Meta: api.Meta{Name: fmt.Sprint("s", i)}}
	}

	var got []byte

	allocations := testing.AllocsPerRun(5, func() {
		services[7] = &api.Service{Meta: api.Meta{Revision: services[7].Meta.Revision + 1}}
		got, _ = encoder.encode(services)
	})
	if allocations >= float64(len(services)) {
		t.Errorf("got %v allocations for one change, want fewer than one for each object", allocations)
	}

	if want, _ := json.Marshal(services); string(got) != string(want) {
		t.Errorf("got %s, want %s", got, want)
	}
}
