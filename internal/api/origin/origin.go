// Package origin finds out which run writes objects, and sends that to the API with each write.
// The header has the form of a query string, such as workspace=shop-prod&run=run-8fK2.
package origin

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Maximum lengths in bytes.
const (
	maxID     = 128
	maxURL    = 1024
	maxHeader = 6 << 10
)

// field is a part of an origin, with its name in the header.
type field struct {
	name  string
	value *string
}

func fieldsOf(o *api.Origin) []field {
	return []field{{"workspace", &o.Workspace}, {"run", &o.Run}, {"commit", &o.Commit}, {"url", &o.URL}}
}

// check returns an error unless the field is safe to store and to show as text, or as a link.
func (f field) check() error {
	limit := maxID
	if f.name == "url" {
		if !isSafeLink(*f.value) {
			return errors.New("url must start with https:// or http://, and have no credentials")
		}

		limit = maxURL
	}

	if len(*f.value) > limit {
		return fmt.Errorf("%s must have at most %d bytes, got %d", f.name, limit, len(*f.value))
	}

	if !isPrintable(*f.value) {
		return fmt.Errorf("%s must have only printable characters, got %q", f.name, *f.value)
	}

	return nil
}

// isSafeLink reports whether s is the URL of a web page, without credentials.
func isSafeLink(s string) bool {
	u, err := url.Parse(s)
	if err != nil || u.Host == "" || u.User != nil {
		return false
	}

	return u.Scheme == "https" || u.Scheme == "http"
}

func isPrintable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}

// Parse returns the origin in a header, or nil for an empty header. It ignores unknown fields,
// which later versions may send.
func Parse(header string) (*api.Origin, error) {
	if header == "" {
		return nil, nil
	}

	if len(header) > maxHeader {
		return nil, fmt.Errorf("must have at most %d bytes, got %d", maxHeader, len(header))
	}

	values, err := url.ParseQuery(header)
	if err != nil {
		return nil, fmt.Errorf("must have the form of a query string, such as run=42&commit=3f2c1d0: %w", err)
	}

	o := &api.Origin{}
	for _, f := range fieldsOf(o) {
		*f.value = values.Get(f.name)
		if *f.value == "" {
			continue
		}

		if err := f.check(); err != nil {
			return nil, err
		}
	}

	if *o == (api.Origin{}) {
		return nil, nil
	}

	return o, nil
}

// Format returns the header for an origin. It omits fields that Parse would refuse: a write must
// not fail because a CI system has unusual variables.
func Format(o api.Origin) string {
	values := url.Values{}
	for _, f := range fieldsOf(&o) {
		if *f.value != "" && f.check() == nil {
			values.Set(f.name, *f.value)
		}
	}

	return values.Encode()
}

// Detect returns the origin of a process that Terraform or a CI job has started. getenv returns an
// environment variable. selected is the workspace that the user has selected with terraform
// workspace select, or empty.
func Detect(getenv func(string) string, selected string) api.Origin {
	get := func(names ...string) string {
		for _, name := range names {
			// HCP Terraform sets its variables as input variables, too.
			if v := cmp.Or(getenv(name), getenv("TF_VAR_"+name)); v != "" {
				return v
			}
		}

		return ""
	}

	o := api.Origin{
		Workspace: cmp.Or(get("TFC_WORKSPACE_NAME", "TF_WORKSPACE"), selected),
		Run:       get("TFC_RUN_ID", "GITHUB_RUN_ID", "CI_JOB_ID", "BUILD_ID", "BUILD_NUMBER"),
		Commit:    get("TFC_CONFIGURATION_VERSION_GIT_COMMIT_SHA", "GITHUB_SHA", "CI_COMMIT_SHA", "GIT_COMMIT"),
		URL:       get("BUILD_URL", "CI_JOB_URL"),
	}

	organization, workspace, _ := strings.Cut(get("TFC_WORKSPACE_SLUG"), "/")
	repository := get("GITHUB_REPOSITORY")

	switch {
	case o.URL != "":
	case get("TFC_RUN_ID") != "" && workspace != "":
		o.URL = "https://app.terraform.io/app/" + organization + "/workspaces/" + workspace + "/runs/" + o.Run
	case get("GITHUB_RUN_ID") != "" && repository != "":
		o.URL = cmp.Or(get("GITHUB_SERVER_URL"), "https://github.com") + "/" + repository + "/actions/runs/" + o.Run
	}

	// Format would omit a URL with credentials. Without them, the link can be kept.
	if u, err := url.Parse(o.URL); err == nil && u.User != nil {
		u.User = nil
		o.URL = u.String()
	}

	return o
}
