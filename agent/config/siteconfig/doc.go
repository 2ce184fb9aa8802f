// Package siteconfig has the settings that operators give to all gateways of a site, without changing a file on any of
// them. Begin with [Document] and [Dir].
//
// A [Document] is the site's settings in one revision: a TOML text with keys of the configuration, and the files that
// it names. Its keys override those in each gateway's own file. The site keeps two documents in a table: the confirmed one,
// and a newer one that was proposed.
//
// # Trial
//
// Every gateway runs a proposed document on trial: one gateway after the other, each when the one before is back in its
// site (configdata.Site.MayStart). The operator's command confirms the document when all gateways run it and the site passes
// trial.HealthCheck. A gateway returns to its former settings by itself if
//
//   - the document is not confirmed within the trial's time, measured by the monotonic clock;
//   - the gateway does not start with it, or does not get back into its site;
//   - the process ends during the trial, for example by a crash or a power cut. So no time has to be stored.
//
// A gateway that was off finds the confirmed document when it returns. It runs this one on trial as well, and
// accepts it as soon as it works.
//
// # Through the centre
//
// An unreachable site may also be offline when the operator works. So the operator signs a [Change], not a document,
// and sends it as one [Order], encrypted with the site's key. The site applies it to its document. The result carries a
// [Derivation]: the last signed document and the signed changes since. Each gateway checks that in place of a signature. The
// site confirms the document itself, after the same health check: see trial.Settings.TakeOrder.
//
//   - The revision of a change is the time of its signature, since the operator does not know the next number. A site takes
//     only a higher one than all before, so an order that is repeated does nothing. The price: the desk needs a right clock.
//   - A change names its site, since the operator does not know the ID. Sites with the same name and key can't be distinguished.
//   - A change that arrives during the trial of another one joins it. Both are kept, or both are taken back.
//   - No operator signs the confirmation. A stolen gateway can't make up or leave out settings, but it can confirm a change
//     that has failed its trial.
package siteconfig
