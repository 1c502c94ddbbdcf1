package api

import "fmt"

// Images are images that were loaded onto nodes without a registry.
var Images = &Kind[*Image]{
	Name:    "Image",
	Plural:  "images",
	Aliases: []string{"image"},
	Scope:   Cluster,
	Derived: true,
	Doc:     "A container image that was loaded onto nodes with clusterd image load, without a registry.",
	Columns: []Column[*Image]{
		{Name: "REFERENCE", Of: func(i *Image) string { return i.Spec.Reference }},
		{Name: "DIGEST", Of: func(i *Image) string { return shortDigest(i.Spec.Digest) }},
		{Name: "NODES", Of: func(i *Image) string { return fmt.Sprint(len(i.Spec.Nodes)) }},
		{Name: "AGE", Of: func(i *Image) string { return Age(i.Meta.CreatedAt) }},
	},
}

// Image is a loaded image. Its name is derived from the reference.
type Image = Derived[ImageSpec, ImageStatus]

// ImageSpec is written by the API server.
type ImageSpec struct {
	Reference string   `json:"reference" doc:"Full reference, such as docker.io/library/nginx:1.27."`
	Digest    string   `json:"digest" doc:"Digest, such as sha256:…."`
	Size      int64    `json:"size,omitempty" doc:"Size in bytes."`
	Volumes   []string `json:"volumes,omitempty" doc:"Paths that the image declares with VOLUME."`
	Nodes     []string `json:"nodes,omitempty" doc:"Nodes that have the image."`
}

// Validate returns all violations.
func (s ImageSpec) Validate() error {
	var errs Errors
	errs.Add("reference", checkImage(s.Reference))

	return errs.Err()
}

// WithDefaults returns s, which has no defaults.
func (s ImageSpec) WithDefaults() ImageSpec { return s }

// ImageStatus is empty: images have only a spec.
type ImageStatus struct{}

// shortDigest returns sha256: and the first 12 digits.
func shortDigest(digest string) string {
	const length = len("sha256:") + 12
	return digest[:min(len(digest), length)]
}

// NodeImages is the response to GET …/nodes/{name}/images: the images of one node.
type NodeImages struct {
	Items []NodeImage `json:"items"`
}

// NodeImage is an image on a node.
type NodeImage struct {
	Reference string `json:"reference" doc:"Full reference, such as docker.io/library/nginx:1.27."`
	Digest    string `json:"digest" doc:"Digest, such as sha256:…."`
	Size      int64  `json:"size" doc:"Size in bytes."`
}

// ImageProgress is one line of the response to POST and DELETE /v1/images. The last line has
// no node, and the status done or failed.
type ImageProgress struct {
	Node    string   `json:"node,omitempty" doc:"Node that the line is about. Empty in the last line."`
	Status  string   `json:"status" doc:"Progress on the node. The last line has done or failed." enum:"received,loading,removing,done,failed"`
	Message string   `json:"message,omitempty" doc:"What went wrong."`
	Images  []string `json:"images,omitempty" doc:"References of the images in the upload."`
}

// Progress of loading or removing an image.
const (
	ImageReceived = "received"
	ImageLoading  = "loading"
	ImageRemoving = "removing"
	ImageDone     = "done"
	ImageFailed   = "failed"
)
