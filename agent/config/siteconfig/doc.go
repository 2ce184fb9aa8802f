// Package siteconfig manages the site config, which lets operators configure all gateways of a site without
// editing a file on any of them. Start with [configdata.Document] and [Dir].
//
// A document is one revision of the site config: a TOML text and the files it references. Its options
// override each gateway's local config. The site keeps two documents in a table: the committed one and a
// newer, proposed one.
//
// # Rollout
//
// Gateways apply a proposed document one at a time, each waiting until the previous one runs it
// (configdata.Site.MayStart). They restart, unless only live options change (config.IsLive). The operator's command commits the document once all gateways run it and the
// site passes rollout.HealthCheck. A gateway rolls back to its previous config automatically if
//
//   - the document is not committed within the rollout timeout, measured on the monotonic clock;
//   - the gateway fails to start with it or to rejoin its site;
//   - the process exits during the rollout, for example in a crash or power failure. This is why no deadline
//     has to be stored.
//
// A gateway that was offline finds the committed document when it returns. It applies that document
// at once, and commits it locally as soon as it works. If it does not work, the gateway rolls back so that it
// can go on replicating, but admits no clients.
//
// # Changes via the upstream
//
// A site that the operator cannot reach directly may also be offline at the time. The operator therefore
// signs a [configdata.Change] rather than a document, and sends it in a single [ChangeRequest] encrypted with the
// site key. The site applies the change to its document. The result carries a [configdata.Derivation],
// consisting of the last signed document and the signed changes since, which each gateway verifies in place
// of a signature. The site then runs the same health check and commits the document itself; see package
// rollout.
//
//   - A change's revision is the time it was signed, because the operator does not know the next revision
//     number. A site only accepts a revision higher than any it has seen, so a replayed request has no
//     effect. In exchange, the workstation's clock must be correct.
//   - A change identifies its site by name, because the operator does not know the site ID. Sites with the
//     same name and key are indistinguishable.
//   - A change that arrives while another is being rolled out waits for its end, so that each is committed or
//     rolled back by itself.
//   - A step can't depend on a gateway's local config, so a change to one route carries the whole list. The site rejects it
//     unless its routes are the ones that the sender started from; see [ChangeRequest.CheckAgainst].
//   - No operator signs the commit. A stolen gateway cannot invent or omit options, but it can commit a
//     change that failed its health check.
package siteconfig
