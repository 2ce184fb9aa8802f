// Package config reads and validates a gateway's TOML configuration. Start with [Sources.Effective] and
// [Config].
//
// A configuration is built from layers, each overriding the previous ones: the defaults, the local file, its
// overlay, and the site config (package siteconfig). The gateway and all commands compute the result with the
// same function, document.read. [Layers] lets a command on another host repeat the computation to show where
// each value comes from or what a change would do. [Load] reads just the local config, for commands that rewrite it; a
// gateway never runs with its result.
//
// Every option has a default, so a gateway also runs without a file: it accepts MQTT clients on the loopback
// address, stores its data in ./cistern-data, and has no uplink.
//
// Options are declared in sample.toml, which `cistern config --all` prints. It gives each option's meaning,
// default and allowed values, and this package reads the defaults and allowed values from it. [ShortSample]
// is an excerpt with the common options.
//
// To add an option, add a line to sample.toml and a struct field tagged with the option's name, either in
// config.go, site.go or uplink.go, or in the package that uses it (see mqtt.Limits). Constraints that span
// several options go in validate.go. If the site config must not set the option, declare its [Scope] in
// sample.toml. If it can change without a restart, mark it "live" there, and apply it in agent.Agent.applyLive.
//
// An option exists only if a task in the guides or the Mosquitto import can't be done without it, if it is one
// of Kafka's own concepts, or if you can name a site that can't work without it. Any other value is a
// constant, or belongs in [Internal] if tests have to change it.
//
// Parsing is strict: unknown options, wrong types and out-of-range values are errors. Each [configdata.Error]
// gives the file, line, column and option, along with the allowed values or a similarly named option. All
// errors in a file are reported together.
//
// Secrets are kept in separate files, never in the configuration. Loading checks that only their owner can
// read them.
package config
