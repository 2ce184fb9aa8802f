// Package configdata defines the configuration data that gateways and their clients exchange: signed
// revisions of the site config, the state of a rollout, and validation errors.
//
// It does not interpret any options. That is left to packages config and siteconfig, which link in the
// servers that they configure.
package configdata
