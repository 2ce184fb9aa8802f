// Package warn implements the conditions for a gateway's warnings. [Health] holds the active warnings.
// [Warner] and the Check functions raise and clear them based on the gateway's status.
//
// To add a warning, define it in agent/api/warnings.go and call [Health.Update] with its condition, either in
// this package or, if it needs a running component or the configuration, in agent/health/warnings.go. Then
// run `make docs` to generate its alert rule and its entry in docs/reference/warnings.md.
//
// The package is separate from package health so that the agent's other components can use it.
package warn
