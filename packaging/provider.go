package packaging

import _ "embed"

// LocalProvider is the script that Terraform installs in place of a build of the provider. It never changes, so lock
// files stay valid for the next build.
//
//go:embed local-provider
var LocalProvider []byte
