// Package fleet summarizes the state of gateways, either those of one site or those of all sites that drain
// to an upstream. Start with [View], which holds the health summary, the message pipeline and the problems.
// `cistern status`, `cistern fleet` and the web UI all display a View, so they always agree.
//
// A [Fleet] keeps the latest report of each gateway and builds a View from them. A [Reader] fills a Fleet
// from the upstream's report topic.
//
// # Decisions
//
//   - Gateways report individual warnings. Only a View groups them by cause, using api.Definition.Causes,
//     and only within a site. This leaves codes, alerts and older gateways unaffected. The drawback is that a
//     warning that merely coincides with a cause is shown under it.
//   - `cistern status` asks each gateway for its full status, because a report holds only 8 warnings with
//     shortened details. This costs one request per gateway, and up to 5 s if one hangs.
//   - The suggested command never removes a gateway, because an operator might run it for one that is only
//     rebooting.
//   - Only doubts (api.Doubt) say that records are lost, or hold a drained site back. They come from the reports,
//     except for one that no gateway can know: that its name used to belong to another disk. Deleting the old report
//     dismisses that one, because `cistern dismiss` at the site could not show what it accepts.
//   - A [Rollout] is never a [Problem], since a site that has rolled a change back works as before. It is derived from
//     each site's last few outcomes, so it needs no history, and an old one can be unknown at a site.
//   - The history holds per-site sums, and nothing per stream or gateway. Otherwise it would need 600 MB for
//     100,000 gateways.
//   - The devices and rates of a gateway that is not reporting are kept apart from the totals ([LastKnown]): its
//     devices may have moved to another gateway. Its backlog stays in the totals, because it is still on its disk.
package fleet
