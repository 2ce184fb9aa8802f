// Package config reads and checks the configuration of a gateway, a TOML file. Begin reading with
// [Sources.Effective] and the type [Config].
//
// A configuration has layers, each of which overrides those before it: the defaults, the local file, its overlay, and the site
// config (package settings). One function computes the result, for the gateway and for all commands: document.read. [Layers]
// lets a command on another machine repeat that, to show the origin of each value or the effect of a change.
//
// Every key has a default, so a gateway also works without a file: it accepts MQTT clients on the
// loopback address, stores its data in ./cistern-data, and has no uplink.
//
// The file sample.toml, which `cistern config --all` prints, declares the keys: each with its meaning,
// its default and the allowed values. This package reads the defaults and the allowed values from there.
// [ShortSample] is an extract with the usual keys.
//
// A new key needs a line in sample.toml, and a field with the key as its tag: in config.go, site.go or
// uplink.go, or in the struct of the package that uses it, such as mqtt.Limits. A rule for several keys
// goes into validate.go. A key that the site config must not have gets its [Scope] in sample.toml.
//
// A key needs a reason why an operator knows its value better than the gateway. Values that only tests
// change are in [Internal].
//
// Reading is strict. An unknown key, a wrong type and a value out of range are errors. An [Error] has
// the file, line, column and key, and the allowed values or a similar key. All errors of a file are
// returned together.
//
// Secrets are not in the configuration, but in files of their own. Only their owner may be able to
// read them, which is checked.
package config
