# Issues the certificate of this container into /run/member, for its address and the hosts in DNS_NAMES.
#
# CA_KEY, 32 bytes in hexadecimal, is the private P-256 key of the module's certificate authority.
# Each container builds the authority from it, so nothing has to be stored, handed out or renewed.
# The certificate also logs in to PostgreSQL as the superuser.
set -euo pipefail
umask 077

print_ca_key() {
	# RFC 5915: ECPrivateKey on the curve prime256v1.
	basenc --base16 -d <<<"30310201010420${CA_KEY^^}A00A06082A8648CE3D030107" | openssl ec -inform DER 2>/dev/null
}

issue() { openssl req -quiet -config /dev/null -x509 -not_before 20200101000000Z -not_after 21200101000000Z "$@"; }

issue -key <(print_ca_key) -subj '/CN=postgres-ha CA' -out /run/member/ca.crt \
	-addext basicConstraints=critical,CA:true -addext keyUsage=critical,keyCertSign

openssl genpkey -quiet -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out /run/member/member.key

names=$(printf 'DNS:%s,' localhost ${DNS_NAMES-})
openssl req -config /dev/null -new -key /run/member/member.key -subj /CN=postgres |
	issue -in /dev/stdin -copy_extensions none -CA /run/member/ca.crt -CAkey <(print_ca_key) -out /run/member/member.crt \
		-addext extendedKeyUsage=serverAuth,clientAuth -addext "subjectAltName=${names}IP:$CLUSTERD_POD_IP"
