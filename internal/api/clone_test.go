package api

import "testing"

func TestClone(t *testing.T) {
	a := AppSpec{
		PodTemplate: PodTemplate{
			Container: Container{
				Health:  &Health{HTTP: "/"},
				Program: Program{Command: []string{"a"}, Env: map[string]string{"k": "v"}},
			},
		},
	}
	b := Clone(a)
	b.Command[0] = "b"
	b.Env["k"] = "w"
	b.Health.HTTP = "/x"

	if a.Command[0] != "a" || a.Env["k"] != "v" || a.Health.HTTP != "/" {
		t.Errorf("a change of the clone changed the original: %+v", a)
	}
}
