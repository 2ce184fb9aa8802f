// Package warn has the conditions of a gateway's warnings. [Health] holds those that are active. [Warner] and the functions Of...
// set and clear them, given the gateway's status.
//
// A new warning needs a definition in agent/api/warnings.go, and a call of [Health.Update] with its condition: in this package, or in
// agent/health/warnings.go if it needs a running part or the configuration. Then `go test ./agent -run TestWarningRules -update`
// writes its alert rule.
//
// The package is separate from package health so that the other parts of the agent can use it.
package warn
