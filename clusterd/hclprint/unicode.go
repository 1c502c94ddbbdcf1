package hclprint

import (
	"fmt"

	"github.com/zclconf/go-cty/cty"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// KeepsText reports whether Terraform keeps the bytes of a text. It converts each string to the Unicode form NFC, also
// escapes, variables and the result of file. That changes Bengali and Hindi letters, Arabic vowel marks and decomposed
// accents, and with them the checksum of a migration. Only base64 gets other bytes past it.
func KeepsText(text string) bool { return cty.NormalizeString(text) == text }

// ListAlteredFields returns the paths of the fields of an object's spec whose text or key Terraform does not keep.
func ListAlteredFields(o api.Any) []string { return listAltered("", toObject(o.GetSpec())) }

func listAltered(path string, v any) (paths []string) {
	switch v := v.(type) {
	case string:
		if !KeepsText(v) {
			return []string{path}
		}
	case list:
		for i, item := range v {
			paths = append(paths, listAltered(fmt.Sprintf("%s[%d]", path, i), item)...)
		}
	case object:
		for _, a := range v {
			if at := api.FieldPath(path, a.name); KeepsText(a.name) {
				paths = append(paths, listAltered(at, a.value)...)
			} else {
				paths = append(paths, at)
			}
		}
	}

	return paths
}
