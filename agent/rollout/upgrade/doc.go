// Package upgrade replaces the Debian package that a gateway runs from.
//
// The agent has no right to install packages. It puts the package and its signature into a folder, and systemd starts an
// installer as root: cross/packaging/deb/upgrade. The installer does not trust the agent, and calls [System.Verify] again.
//
//	operator ─▶ agent ─▶ /run/cistern/upgrade.deb, upgrade.deb.sig, install ─▶ installer ─▶ dpkg
//	              ▲                                                             │
//	              └──────────────── /var/lib/cistern-upgrade/last ◀──────────────┘
//
// The new version is on trial. If it is not ready in time, or the power fails, the installer puts the former one back.
//
// Signatures are SSH signatures of the package, like those of releases. Their namespace says what they allow. [Namespace] allows
// any version that is not older: otherwise an agent that was taken over could install an old release with a known way to root.
// [DowngradeNamespace] allows an older one, but names one installation on one gateway, so it is void once it was used. The price is
// that a downgrade needs the private key at that time. A rollback needs no signature: the installer has kept those files itself.
//
// The key for updates is not the operator's key, since a package can do all that root can. So the staff who operate a site
// can only install packages that were signed for it. The price is a second key. A gateway without the public key accepts no updates.
package upgrade
