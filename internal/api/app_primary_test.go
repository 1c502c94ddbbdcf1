package api

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

func TestRolesAreRejectedWhereTheyHaveNoEffect(t *testing.T) {
	const (
		health = `"health": {"exec": ["ok"], "primary": {"exec": ["is-primary"]}}`
		ports  = `"app": "db", "ports": {"sql": {"port": 5432}}`
	)

	for _, c := range []struct {
		spec         interface{ Validate() error }
		fields, want string
	}{
		{&AppSpec{}, `"stateful": {}, ` + health, "<nil>"},
		{&AppSpec{}, health, "health.primary: is only for stateful apps"},
		{&JobSpec{}, health, "health.primary: is only for stateful apps"},
		{&AppSpec{}, `"stateful": {}, "sidecars": {"a": {"image": "a", ` + health + `}}`, "only for the main container"},
		{&AppSpec{}, `"stateful": {}, "health": {"exec": ["ok"], "primary": {}}`, "health.primary.http: set a check"},
		{&ServiceSpec{}, ports + `, "pods": "primary"`, "<nil>"},
		{&ServiceSpec{}, ports + `, "pods": "leader"`, "pods: must be ready, primary or standby"},
		{&ServiceSpec{}, ports + `, "pods": "standby", "all_ports": true`, "pods: cannot be standby with all_ports"},
	} {
		if err := json.Unmarshal([]byte(`{"image": "db", `+c.fields+`}`), c.spec); err != nil {
			t.Fatal(err)
		}

		if got := fmt.Sprint(c.spec.Validate()); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.fields, got, c.want)
		}
	}
}
