package api

import "strings"

// ImageRef is an image reference in parts. Missing parts have the defaults that all registry
// clients use: nginx is library/nginx:latest of docker.io.
type ImageRef struct {
	Registry   string `json:"registry" doc:"Host of the registry, and port if it has one."`
	Repository string `json:"repository" doc:"Path of the image in the registry, such as library/nginx."`
	Tag        string `json:"tag" doc:"Tag. Empty if the reference has only a digest."`
	Digest     string `json:"digest" doc:"Digest, such as sha256:…. Empty if the reference has none."`
}

// Defaults of an image reference.
const (
	DefaultRegistry = "docker.io"
	DefaultTag      = "latest"
)

// ParseImage parses an image reference.
func ParseImage(ref string) (ImageRef, error) {
	if err := checkImage(ref); err != nil {
		return ImageRef{}, err
	}

	var r ImageRef
	rest, digest, _ := strings.Cut(ref, "@")
	r.Digest = digest
	if at := strings.LastIndex(rest, ":"); at > strings.LastIndex(rest, "/") {
		r.Tag = rest[at+1:]
		rest = rest[:at]
	}

	if r.Tag == "" && digest == "" {
		r.Tag = DefaultTag
	}

	r.Registry = DefaultRegistry
	r.Repository = rest
	if host, path, ok := strings.Cut(rest, "/"); ok && isRegistryHost(host) {
		r.Registry = host
		r.Repository = path
	}

	if r.Registry == DefaultRegistry && !strings.Contains(r.Repository, "/") {
		r.Repository = "library/" + r.Repository
	}

	return r, nil
}

// isRegistryHost reports whether the first element of a reference is a registry, and not a part of the repository.
func isRegistryHost(s string) bool { return strings.ContainsAny(s, ".:") || s == "localhost" }

// Name returns the full name without tag and digest, such as docker.io/library/nginx.
func (r ImageRef) Name() string { return r.Registry + "/" + r.Repository }

// String returns the full reference, such as docker.io/library/nginx:latest.
func (r ImageRef) String() string {
	s := r.Name()
	if r.Tag != "" {
		s += ":" + r.Tag
	}

	if r.Digest != "" {
		s += "@" + r.Digest
	}

	return s
}
