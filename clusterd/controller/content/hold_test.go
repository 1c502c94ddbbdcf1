package content

import (
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestComputeReleased has the versions a to d, in the order of their creation. d is current, and one minute old.
func TestComputeReleased(t *testing.T) {
	type (
		keys = []api.ReleasedKey
		all  = []installer
	)

	at := func(version, failed, installer string) keys {
		return keys{{Key: "password", Version: version, FailedVersion: failed, Installer: installer}}
	}
	setup := func(version string, p progress) installer { return installer{"setup", version, p, plantest.Now} }
	other := func(version string, age float64) installer {
		return installer{"other", version, installed, plantest.Ago(age)}
	}

	for name, test := range map[string]struct {
		previous   keys
		installers []installer
		want       keys
	}{
		"first installer":  {nil, all{setup("b", installed)}, at("d", "", "setup")},
		"no installer":     {at("b", "", "setup"), nil, nil},
		"not applied":      {at("b", "", ""), all{setup("b", installed)}, at("b", "", "setup")},
		"installing":       {at("b", "", ""), all{other("b", 90), setup("d", installing)}, at("b", "", "setup")},
		"one is enough":    {at("b", "c", ""), all{other("b", 90), setup("d", installed)}, at("d", "", "setup")},
		"failed":           {at("b", "", ""), all{setup("d", jobFailed)}, at("b", "d", "setup")},
		"second attempt":   {at("b", "d", ""), all{setup("d", installing)}, at("b", "d", "setup")},
		"fails afterwards": {at("d", "", ""), all{setup("d", jobFailed)}, at("d", "", "setup")},

		"version in between":    {at("b", "", ""), all{setup("c", installed)}, at("c", "", "setup")},
		"failure in between":    {at("b", "", ""), all{setup("c", jobFailed)}, at("b", "", "setup")},
		"run before the write":  {at("b", "", ""), all{other("c", 90)}, at("b", "", "other")},
		"run of an old version": {at("b", "", ""), all{other("a", 0)}, at("b", "", "other")},
	} {
		t.Run(name, func(t *testing.T) {
			s := state{
				Hash:       "d",
				WrittenAt:  plantest.Ago(60),
				Status:     api.VersionedStatus{Hash: "d", Released: test.previous},
				Installers: map[string][]installer{},
			}
			if test.installers != nil {
				s.Installers["password"] = test.installers
			}

			for i, hash := range []string{"d", "c", "b", "a"} {
				s.Versions = append(s.Versions, &api.Content{
					Meta: api.Meta{CreatedAt: plantest.Ago(float64(60 * (i + 1)))},
					Spec: api.ContentSpec{Hash: hash},
				})
			}

			if got := computeReleased(s); !slices.Equal(got, test.want) {
				t.Errorf("got %+v, want %+v", got, test.want)
			}
		})
	}
}

func TestUnchangedKeyIsReleasedWithoutItsInstaller(t *testing.T) {
	s := state{
		Hash:       "b",
		Status:     api.VersionedStatus{Hash: "a", Released: []api.ReleasedKey{{Key: "password", Version: "a"}}},
		Installers: map[string][]installer{"password": {{name: "setup", version: "b", progress: jobFailed}}},
	}
	for _, hash := range []string{"a", "b"} {
		spec := api.ContentSpec{Hash: hash, Keys: []string{"password"}, KeyVersions: []string{"same"}}
		s.Versions = append(s.Versions, &api.Content{Spec: spec})
	}

	want := []api.ReleasedKey{{Key: "password", Version: "b", Installer: "setup"}}
	if got := computeReleased(s); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
