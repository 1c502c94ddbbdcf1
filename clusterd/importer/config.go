package importer

import (
	"cmp"
	"encoding/base64"
	"path"
	"regexp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Secrets leave an imported config in two steps. hideConfig replaces them with placeholders for Terraform variables.
// bindConfig then moves each key that has a placeholder into a Secret object.

// keyStore matches the names of binary files that have private keys.
var keyStore = regexp.MustCompile(`(?i)keystore|\.(p12|pfx|key|keytab|jceks)$`)

// hideConfig replaces the secrets in the values of a config by variables.
func (r *Result) hideConfig(config *api.Config) {
	owner := config.Meta.Name

	for _, key := range SortedKeys(config.Spec.Data) {
		at, text := r.locate(config, "data."+key), config.Spec.Data[key]

		if IsSecretName(key) || r.isVariable(config.Ref(), key) {
			config.Spec.Data[key] = r.Hide(at, owner, key, text)
		} else {
			config.Spec.Data[key] = r.hideInFile(at, owner, key, text)
		}
	}

	for _, key := range SortedKeys(config.Spec.BinaryData) {
		encoded := config.Spec.BinaryData[key]
		decoded, _ := base64.StdEncoding.DecodeString(encoded) // the validation reports other text

		at := r.locate(config, "data."+key)
		if IsSecretName(key) || keyStore.MatchString(key) || len(r.findFileSecrets(at, key, string(decoded))) > 0 {
			config.Spec.BinaryData[key] = r.hideValue(at, owner, key, encoded)
		}
	}
}

// bindConfig moves the keys with secrets out of a config, and lets containers use them from the secret.
func (b *binder) bindConfig(config *api.Config) {
	moved := map[string]string{} // from "config/key" to "secret/key"

	// A text may repeat a secret that was recognized elsewhere in the input. Those are replaced, too.
	for _, key := range SortedKeys(config.Spec.Data) {
		if value := b.repetitions.Replace(config.Spec.Data[key]); b.hasSecret(value) {
			moved[config.Meta.Name+"/"+key] = b.store(key, value)
			delete(config.Spec.Data, key)
		}
	}

	for _, key := range SortedKeys(config.Spec.BinaryData) {
		if value := config.Spec.BinaryData[key]; b.hasSecret(value) {
			moved[config.Meta.Name+"/"+key] = b.storeBinary(key, value)
			delete(config.Spec.BinaryData, key)
		}
	}

	for _, o := range b.result.module.Objects {
		if len(moved) > 0 && o.Ref().Namespace == config.Meta.Namespace {
			EachContainer(o, func(c *api.Container) { followMovedKeys(c, moved) })
		}
	}
}

// storeBinary is like store, for base64 text.
func (b *binder) storeBinary(key, value string) string {
	reference := b.store(key, value)
	delete(b.secret.Spec.Data, key)
	Put(&b.secret.Spec.BinaryData, key, value)

	return reference
}

// followMovedKeys makes the variables, files and mounts of a container read the moved keys from the secret.
func followMovedKeys(c *api.Container, moved map[string]string) {
	for name, reference := range c.Configs {
		if moved[reference] == "" {
			continue
		}

		Put(&c.Secrets, name, moved[reference])
		delete(c.Configs, name)
	}

	for path, file := range c.Files {
		if moved[file.Config] == "" {
			continue
		}

		file.Mode = cmp.Or(file.Mode, "0444") // the default for configs; that for secrets is 0400

		file.Secret = moved[file.Config]
		file.Config = ""
		c.Files[path] = file
	}

	for target, m := range c.Mounts {
		c.Mounts[target] = followMovedMount(c, target, m, moved)
	}
}

// followMovedMount returns a mount of a config that also has the keys that moved to a secret. If it has another secret
// already, the container gets those keys as files.
func followMovedMount(c *api.Container, target string, m api.Mount, moved map[string]string) api.Mount {
	for from, to := range moved {
		config, key, _ := api.ContentKey(from)
		secret, _, _ := api.ContentKey(to)
		mode := cmp.Or(m.Mode, "0444") // the default for configs; that for secrets is 0400

		_, isFile := c.Files[path.Join(target, key)]
		_, isMount := c.Mounts[path.Join(target, key)]

		switch {
		case config != m.Config:
		case m.Secret == "" || m.Secret == secret:
			m.Secret = secret
			m.Mode = mode
		// A file or mount at the key's path already covered the key of the config, so it stays.
		case !isFile && !isMount:
			Put(&c.Files, path.Join(target, key), api.File{Secret: to, Mode: mode})
		}
	}

	return m
}
