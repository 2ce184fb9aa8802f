// Package config reads and checks the configuration of a gateway, a TOML file. Begin reading with
// [Load] and the type [Config].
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
// goes into validate.go. A key that differs between the gateways of a site goes into ownKeys.
//
// A key needs a reason why an operator knows its value better than the gateway. Values that only tests
// change are in [Internal]. Keys that a release had go into retired.go, so that its files still load.
//
// Reading is strict. An unknown key, a wrong type and a value out of range are errors. An [Error] has
// the file, line, column and key, and the allowed values or a similar key. All errors of a file are
// returned together.
//
// Secrets are not in the configuration, but in files of their own. Only their owner may be able to
// read them, which is checked.
package config
