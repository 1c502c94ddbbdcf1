package importer

import (
	"encoding/base64"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/hclprint"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// alteredText is the finding for a text that Terraform does not keep as it is.
const alteredText = "Terraform converts %s to the Unicode form NFC, so containers get other bytes: " +
	"if these matter, put the text into the binary data of a config or secret, and use it as a file"

// preserveTexts keeps Terraform from changing the files of configs, and reports the other texts that it changes.
func (r *Result) preserveTexts() {
	for _, o := range r.module.Objects {
		if config, isConfig := o.(*api.Config); isConfig {
			r.encodeAlteredFiles(config)
		}

		for _, field := range hclprint.ListAlteredFields(o) {
			r.Report(r.locate(o, field), alteredText, Subject(field+" of "+o.Ref().String()))
		}
	}
}

// encodeAlteredFiles moves the texts that Terraform would change to the binary data. A variable cannot have such data.
func (r *Result) encodeAlteredFiles(config *api.Config) {
	for key, text := range config.Spec.Data {
		if hclprint.KeepsText(text) || r.HasPlaceholder(text) || r.isVariable(config.Ref(), key) {
			continue
		}

		delete(config.Spec.Data, key)
		Put(&config.Spec.BinaryData, key, base64.StdEncoding.EncodeToString([]byte(text)))
	}
}

// isVariable reports whether a container has a key of a config in its environment.
func (r *Result) isVariable(config api.Ref, key string) bool {
	return slices.ContainsFunc(r.module.Objects, func(o api.Any) bool {
		return slices.ContainsFunc(api.Deref(findTemplate(o)).ContentUses(), func(use api.ContentUse) bool {
			return !use.IsFile && use.Key == key && api.ContentRef(o.Ref().Namespace, use.Of) == config
		})
	})
}
