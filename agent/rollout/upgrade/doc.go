// Package upgrade replaces the Debian package that a gateway runs from.
//
// The agent is not permitted to install packages. It puts the package and its signature in a directory, and
// systemd starts an installer as root (cross/packaging/deb/upgrade). The installer does not trust the agent
// and calls [System.Verify] again.
//
//	operator ─▶ agent ─▶ /run/cistern/upgrade.deb, upgrade.deb.sig, install ─▶ installer ─▶ dpkg
//	              ▲                                                             │
//	              └──────────────── /var/lib/cistern-upgrade/last ◀──────────────┘
//
// If the new version does not become healthy in time, or the power fails first, the installer rolls back to
// the previous one.
//
// Packages carry SSH signatures, as releases do, and a signature's namespace determines what it allows.
// [Namespace] allows any version that is not older than the installed one. Otherwise a compromised agent
// could install an old release with a known root exploit. [DowngradeNamespace] allows an older version but is
// tied to one installation on one gateway, so it cannot be reused. The drawback is that the private key must
// be at hand for a downgrade. A rollback needs no signature, because the installer saved those files itself.
//
// The upgrade key is separate from the operator's key because a package can do anything that root can. The
// staff who operate a site can thus only install packages that were signed for it, at the cost of a second
// key to manage. A gateway without the public key accepts no upgrades.
package upgrade
