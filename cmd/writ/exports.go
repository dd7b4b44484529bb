package main

import "github.com/writ-dev/writ/authority/export"

// exports reads the file that describes the node's exports.
func (c *config) exports() ([]*export.Target, error) {
	if c.Exports == "" {
		return nil, nil
	}
	var file struct {
		Export map[string]export.Settings `toml:"export"`
	}
	if err := readTOML(c.Exports, &file); err != nil {
		return nil, err
	}
	targets, err := export.Targets(file.Export)
	if err != nil {
		return nil, configError("%s: %v", c.Exports, err)
	}
	return targets, nil
}
