// Package configdata has the configuration data that gateways and their clients exchange: the revisions of the site config with their
// signatures, the state of a rollout, and the errors that a validation finds.
//
// It does not interpret any option. That takes packages config and siteconfig, which link the servers that they configure.
package configdata
