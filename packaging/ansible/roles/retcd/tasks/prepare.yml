---
# Does everything that disturbs no running member, on all machines at once.
- name: Check the backup directory
  ansible.builtin.include_tasks: probe.yml
  when: __retcd_plan.probe != '' and not ansible_check_mode

- name: Update the secrets
  ansible.builtin.import_tasks: secrets.yml

- name: Update the members' certificates
  ansible.builtin.import_tasks: certificates.yml

- name: Admit the new members' names to the peer port
  retcd.cluster.send:
    kind: peer_names
  when: __retcd_host.is_running and __retcd_host.is_configured
  become: "{{ __retcd_host.become }}"

- name: Prepare the machines that run no member
  when: __retcd_host.is_reachable and not __retcd_host.is_running
  become: "{{ __retcd_host.become }}"
  block:
    - name: Upload the package
      ansible.builtin.import_tasks: upload.yml

    - name: Install the package
      ansible.builtin.import_tasks: install.yml

    - name: Check the backup store
      retcd.cluster.send:
        kind: store
      when: __retcd_host.has_new_store

    - name: Send the first certificates
      retcd.cluster.send:
        kind: certificates
      when: not __retcd_host.is_configured

    - name: Send the settings
      retcd.cluster.send:
        kind: settings

    - name: Start the member at boot
      retcd.cluster.member:
        state: enabled
      when: not __retcd_host.is_enabled
