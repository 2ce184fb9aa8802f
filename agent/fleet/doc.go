// Package fleet says how gateways are: those of one site, or of all sites that drain to a centre. Begin with View. It has
// the verdict, the way of the messages, and the problems. `cistern status`, `cistern fleet` and the web page show it, so all
// say the same.
//
// Fleet keeps the latest report of each gateway, and makes a View of them. Reader fills one from the topic with the reports
// at the centre.
//
// # Decisions
//
//   - Gateways report single warnings. Only a View folds them into causes, by the table in problems.go, and only within a site. So
//     codes, alerts and older gateways stay as they are. The price: a warning that only coincides with a cause is shown in its box.
//   - `cistern status` asks each gateway for its whole status, since a report has only 8 warnings with short details. The price is one
//     request for each gateway, and up to 5 s if one hangs.
//   - The command to copy never removes a gateway: an operator may run it for one that only reboots.
//   - The history has sums of sites, and nothing of streams or gateways. Otherwise 100,000 gateways would need 460 MB for it.
package fleet
