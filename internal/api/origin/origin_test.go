package origin

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestDetect checks the variables of CI systems, and that the server accepts what is sent.
func TestDetect(t *testing.T) {
	for name, test := range map[string]struct {
		env      map[string]string
		selected string
		want     api.Origin
	}{
		"laptop":             {nil, "", api.Origin{}},
		"selected workspace": {nil, "staging", api.Origin{Workspace: "staging"}},
		"TF_WORKSPACE":       {map[string]string{"TF_WORKSPACE": "prod"}, "staging", api.Origin{Workspace: "prod"}},
		"HCP Terraform": {
			map[string]string{
				"TFC_RUN_ID":         "run-8fK2",
				"TFC_WORKSPACE_NAME": "shop-prod",
				"TFC_WORKSPACE_SLUG": "acme/shop-prod",
				"TF_VAR_TFC_CONFIGURATION_VERSION_GIT_COMMIT_SHA": "3f2c1d0",
			},
			"",
			api.Origin{
				Workspace: "shop-prod",
				Run:       "run-8fK2",
				Commit:    "3f2c1d0",
				URL:       "https://app.terraform.io/app/acme/workspaces/shop-prod/runs/run-8fK2",
			},
		},
		"GitHub Actions": {
			map[string]string{
				"GITHUB_RUN_ID":     "42",
				"GITHUB_REPOSITORY": "acme/shop",
				"GITHUB_SHA":        "3f2c1d0",
				"GITHUB_SERVER_URL": "https://git.acme.test",
			},
			"",
			api.Origin{Run: "42", Commit: "3f2c1d0", URL: "https://git.acme.test/acme/shop/actions/runs/42"},
		},
		"GitLab": {
			map[string]string{
				"CI_JOB_ID":     "7",
				"CI_COMMIT_SHA": "3f2c1d0",
				"CI_JOB_URL":    "https://gitlab.test/acme/shop/-/jobs/7",
			},
			"",
			api.Origin{Run: "7", Commit: "3f2c1d0", URL: "https://gitlab.test/acme/shop/-/jobs/7"},
		},
		"Jenkins, with credentials": {
			map[string]string{
				"BUILD_NUMBER": "9",
				"GIT_COMMIT":   "3f2c1d0",
				"BUILD_URL":    "https://ci:secret@jenkins.test/9?a=b",
			},
			"",
			api.Origin{Run: "9", Commit: "3f2c1d0", URL: "https://jenkins.test/9?a=b"},
		},
		"unusual values": {
			map[string]string{
				"BUILD_ID":   "a\nb",
				"GIT_COMMIT": strings.Repeat("a", maxID+1),
				"BUILD_URL":  "javascript:alert(1)",
			},
			"prod & test",
			api.Origin{Workspace: "prod & test"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := Parse(Format(Detect(func(name string) string { return test.env[name] }, test.selected)))
			if got == nil {
				got = &api.Origin{}
			}

			if err != nil || *got != test.want {
				t.Errorf("got %+v (%v), want %+v", *got, err, test.want)
			}
		})
	}
}

// TestParse checks that invalid headers are refused, and unknown fields ignored.
func TestParse(t *testing.T) {
	for header, want := range map[string]string{
		"run=1%ZZ":                               "query string",
		"run=a%0Ab":                              "run must have only printable characters",
		"workspace=%ff":                          "workspace must have only printable characters",
		"commit=" + strings.Repeat("a", maxID+1): "commit must have at most 128 bytes, got 129",
		"url=javascript%3Aalert(1)":              "url must start with https:// or http://",
		"url=https%3A%2F%2Fci%3Asecret%40jenkins.test":                    "no credentials",
		"url=https%3A%2F%2Fjenkins.test%2F" + strings.Repeat("a", maxURL): "url must have at most 1024 bytes",
		"run=" + strings.Repeat("a", maxHeader):                           "must have at most 6144 bytes",
	} {
		t.Run(want, func(t *testing.T) {
			if o, err := Parse(header); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%.80s: got %v and error %v, want %q", header, o, err, want)
			}
		})
	}

	if o, err := Parse("person=ann"); o != nil || err != nil {
		t.Errorf("unknown field: got %v (%v), want no origin and no error", o, err)
	}
}
