# Functions that the scripts of a release share. SIGNING_KEY names a secret key of gpg, best by its fingerprint.
set -euo pipefail
export LC_ALL=C TZ=UTC
umask 022

# fail MESSAGE... ends the script.
fail() {
	echo "release: $*" >&2
	exit 1
}

# require_key fails unless gpg has one secret key SIGNING_KEY, of a type that Terraform's registry accepts.
require_key() {
	[[ ${SIGNING_KEY-} ]] ||
		fail "SIGNING_KEY is not set: set it to a fingerprint from \`gpg --list-secret-keys\`, see RELEASING.md"

	local algorithms
	algorithms=$(gpg --batch --with-colons --list-secret-keys "$SIGNING_KEY" 2>/dev/null |
		awk -F : '$1 == "sec" { print $4 }') ||
		fail "gpg has no secret key $SIGNING_KEY: import it with \`gpg --import\`, see RELEASING.md"

	local rsa=1 # RFC 4880, section 9.1
	[[ $algorithms == "$rsa" ]] ||
		fail "SIGNING_KEY must name exactly one RSA key, as Terraform's registry requires, got $SIGNING_KEY:" \
			"create one with \`gpg --quick-generate-key NAME rsa4096 sign never\`"
}

# sign ARGUMENT... runs gpg to make a signature. It asks for the passphrase if the key has one.
sign() {
	gpg --quiet --yes --local-user "$SIGNING_KEY" --digest-algo SHA512 "$@"
}

# export_key prints the public key in the binary format of apt and gpgv.
export_key() {
	gpg --batch --export-options export-minimal --export "$SIGNING_KEY"
}

# write_checksums LIST FILE... writes the checksums of the files to LIST, and its signature to LIST.sig.
write_checksums() {
	sha256sum -- "${@:2}" >"$1"
	sign --output "$1.sig" --detach-sign "$1"
}

# print_sha256 FILE prints the checksum of a file in hexadecimal.
print_sha256() {
	sha256sum <"$1" | cut -d ' ' -f 1
}
