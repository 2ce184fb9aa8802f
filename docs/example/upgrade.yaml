# Upgrades Cistern's Debian package, one gateway at a time. docs/guides/operate.md explains it.
#
#   ansible-playbook -i 10.0.0.11,10.0.0.12,10.0.0.13 upgrade.yaml -e version=0.11.0

- name: Upgrade Cistern
  hosts: all
  serial: 1 # this also ends the run at the first gateway that fails
  become: true
  gather_facts: false

  vars:
    # Change these with -e.
    packages: "{{ playbook_dir }}" # has cistern_VERSION_ARCH.deb for the new and the running version
    health_timeout: 300 # seconds for the new version to become healthy
    min_uptime: 30 # seconds that it must run without a crash

    cistern: cistern --config /etc/cistern/cistern.toml
    cache: /var/cache/apt/archives
    new_package: cistern_{{ version }}_{{ architecture.stdout }}.deb
    previous_package: cistern_{{ previous_version }}_{{ architecture.stdout }}.deb

    # Ansible evaluates these at each use, so they describe the latest poll.
    status: "{{ last_poll.stdout | from_json }}"
    running_version: "{{ status.gateway.version | split | first }}" # without the commit
    members: "{{ status.site.members | default([]) }}"
    partitions: "{{ status.streams | map(attribute='partitions') | flatten }}"
    errors: "{{ status.health | selectattr('severity', 'eq', 'error') | map(attribute='code') }}"
    in_sync: >-
      {{ status.site is undefined or (
           status.site.quorum.has_quorum
           and status.site.waits_for is undefined
           and not members | rejectattr('state', 'eq', 'alive') | list
           and not members | selectattr('fenced') | list
           and not partitions | selectattr('leader', 'undefined') | list
           and not partitions | selectattr('under_replicated', 'defined') | list) }}

  tasks:
    - name: Get the architecture
      ansible.builtin.command: dpkg --print-architecture
      register: architecture
      changed_when: false

    - &check_site
      name: Check that all gateways are up and in sync, and that none is evacuated
      <<: &poll
        ansible.builtin.command: "{{ cistern }} status --json"
        register: last_poll
        delay: 5
        changed_when: false
        no_log: true # a failure would print pages of JSON
      retries: 6
      until:
        - last_poll.rc == 0
        - in_sync
        - not members | selectattr('evacuated') | list

    - name: Skip a gateway that runs the new version
      ansible.builtin.meta: end_host
      when: running_version == version

    - name: Remember the state before the upgrade
      ansible.builtin.set_fact:
        before: "{{ status }}"
        previous_version: "{{ running_version }}"
        errors_before: "{{ errors }}"
        has_failover: "{{ members | length >= 3 }}"

    - name: Copy the new package, and the previous one for a rollback
      ansible.builtin.copy:
        src: "{{ packages }}/{{ item }}"
        dest: "{{ cache }}/"
        mode: "0644"
      loop: ["{{ new_package }}", "{{ previous_package }}"]

    - *check_site # again, since the copy takes long on a slow link

    - name: Upgrade the gateway
      block:
        - name: Evacuate the gateway
          ansible.builtin.command: "{{ cistern }} site evacuate {{ before.gateway.name | quote }}"
          when: has_failover
          register: evacuation
          failed_when:
            - evacuation.rc != 0
            - not partitions | selectattr('replicas', 'eq', [before.gateway.name]) | list # these can't move

        - name: Try the new version
          block:
            - name: Install the new package
              ansible.builtin.command: dpkg --force-confold --install {{ cache }}/{{ new_package | quote }}

            - name: Wait until the gateway is healthy
              <<: *poll
              retries: "{{ health_timeout | int // 5 }}"
              until:
                - last_poll.rc == 0
                - running_version == version
                - status.gateway.uptime_seconds >= min_uptime | int
                - in_sync
                - errors is subset(errors_before)
                - status.mqtt.listeners | length >= before.mqtt.listeners | length
                - status.uplink.state == 'up' or before.uplink.state != 'up'

          rescue:
            - name: Find out what is wrong
              ansible.builtin.shell: "{{ cistern }} status 2>&1; journalctl --unit cistern --lines 20 --output cat"
              register: diagnosis
              changed_when: false
              failed_when: false

            - name: Reinstall the previous package
              ansible.builtin.command: dpkg --force-confold --install {{ cache }}/{{ previous_package | quote }}

            - name: Wait until the previous version is in sync
              <<: *poll
              retries: 60
              until:
                - last_poll.rc == 0
                - running_version == previous_version
                - in_sync

            - name: Stop after the rollback
              ansible.builtin.debug:
                var: diagnosis.stdout_lines
              failed_when: true

      always:
        - name: Let the gateway lead again
          ansible.builtin.command: "{{ cistern }} site evacuate {{ before.gateway.name | quote }} --undo"
          when: has_failover
          register: undo
          until: undo.rc == 0
