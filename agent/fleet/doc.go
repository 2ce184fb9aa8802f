// Package fleet says how gateways are: those of one site, or of all sites that drain to a centre. Begin with View. It has
// the verdict, the way of the messages, and the problems. `cistern status`, `cistern fleet` and the web page show it, so all
// say the same.
//
// Fleet keeps the latest report of each gateway, and makes a View of them. Reader fills one from the topic with the reports
// at the centre.
package fleet
