package api

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"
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

func TestOnlyEvidenceExcludesAPodFromARole(t *testing.T) {
	// A pod is a letter: s is a standby, o has an old report, N the newest, D the newest on a dead node, u no check.
	newPod := func(letter rune) *Pod {
		pod := &Pod{Status: PodStatus{IP: string(letter)}}
		pod.Spec.Health = &Health{Primary: &Check{}}

		switch letter {
		case 'o':
			pod.Status.Primary = &PrimaryReport{Revision: 5, Since: time.Unix(99, 0)} // its clock is ahead
		case 'N':
			pod.Status.Primary = &PrimaryReport{Revision: 9}
		case 'D':
			pod.Status.Primary = &PrimaryReport{Revision: 9}
			pod.Status.Reason = ReasonUnreachable
		case 'u':
			pod.Spec.Health = nil
		}

		return pod
	}

	for _, c := range []struct{ role, pods, selected, excluded string }{
		{PodsPrimary, "soN", "N", "os"},
		{PodsStandby, "soN", "s", "N"},
		{PodsPrimary, "soD", "", "os"},
		{PodsPrimary, "su", "", "s"},
		{PodsStandby, "su", "s", ""},
		{PodsReady, "soNu", "soNu", ""},
	} {
		var pods []*Pod
		for _, letter := range c.pods {
			pods = append(pods, newPod(letter))
		}

		selected, excluded := ServiceSpec{Pods: c.role}.SelectPods(pods)

		got := ""
		for _, pod := range selected {
			got += pod.Status.IP
		}

		if got != c.selected || strings.Join(excluded, "") != c.excluded {
			t.Errorf(
				"%s of %s: got %q and excluded %v, want %q and %q",
				c.role,
				c.pods,
				got,
				excluded,
				c.selected,
				c.excluded,
			)
		}
	}
}
