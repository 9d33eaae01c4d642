/* Restricts the static binary's name resolution to /etc/hosts and DNS, which glibc contains since 2.34.
 *
 * Otherwise it would load the modules in the machine's /etc/nsswitch.conf, such as "resolve" or "mdns4". These are built for
 * the machine's own glibc, and can crash a static program. */
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "a static binary needs glibc 2.34 or newer to resolve names"
#endif

__attribute__((constructor)) static void use_built_in_resolvers(void) { __nss_configure_lookup("hosts", "files dns"); }
