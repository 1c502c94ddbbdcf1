# The fields of nfpm that both packages share.
version: ${VERSION}
version_schema: none # packaging/build has made it a Debian version
arch: ${ARCH}
maintainer: The clusterd authors <noreply@github.com>
homepage: https://github.com/clusterd/terraform-provider-clusterd
section: admin
priority: optional
