---
# One member's turn. It ends when that member serves and can connect to its running peers, so a failure leaves the later ones untouched.
- name: Change a running member
  when: __retcd_host.is_running
  become: "{{ __retcd_host.become }}"
  block:
    - name: Upload the package
      ansible.builtin.import_tasks: upload.yml

    - name: Try the package, before an adoption takes the old binary away
      retcd.cluster.install:
        path: /var/cache/retcd/{{ __retcd_host.package | basename }}
        only_try: true
      when: __retcd_host.needs_package and not __retcd_host.is_configured

    - name: Check the backup store
      retcd.cluster.send:
        kind: store
      when: __retcd_host.has_new_store

    # The deb and the rpm restart the member themselves.
    - name: Check that the cluster can spare this member
      retcd.cluster.member:
        state: spare
        name: "{{ __retcd_host.name }}"
        certificates: "{{ __retcd_host.certificates }}"
        endpoints: "{{ __retcd_plan.endpoints }}"
      when: __retcd_host.needs_restart

    - name: Send the first files to a member that is adopted
      retcd.cluster.send:
        kind: certificates
      when: not __retcd_host.is_configured

    - name: Send the settings, and reload them if that is enough
      retcd.cluster.send:
        kind: settings

    - name: Install the package
      ansible.builtin.import_tasks: install.yml

- name: Tell the cluster about the new address
  retcd.cluster.membership:
    id: "{{ __retcd_host.moved_id }}"
    peer_url: "{{ __retcd_host.peer_url if __retcd_host.has_data else omit }}"
    endpoints: "{{ __retcd_plan.endpoints }}"
  when: __retcd_host.moved_id != ''
  become: "{{ __retcd_host.become }}"

- name: Start or restart the member, and wait until it serves and reaches its peers
  retcd.cluster.member:
    state: serving
    replaces_pid: "{{ __retcd_host.pid if __retcd_host.needs_restart else 0 }}"
    timeout: "{{ __retcd_host.timeout }}"
  when: __retcd_host.needs_restart or __retcd_host.needs_link_check or not __retcd_host.is_serving or not __retcd_host.is_enabled
  become: "{{ __retcd_host.become }}"
