---
- name: Set up access and backups
  when: inventory_hostname in __retcd_plan.order[-1:]
  become: "{{ __retcd_host.become }}"
  block:
    - name: Turn on authentication, and give the applications access
      retcd.cluster.access:
        enable: "{{ __retcd_plan.is_setup }}"
        root_user: "{{ __retcd_plan.root_user }}"
        why_keep: "{{ __retcd_plan.why_keep_access }}"
        written: "{{ __retcd_inventory.written_entries }}"
        applications: "{{ __retcd_plan.applications }}"

    - name: Take a backup, and read it back
      retcd.cluster.member:
        state: backed_up
        timeout: "{{ __retcd_host.timeout }}"
      when: __retcd_plan.needs_backup

    - name: Record that the cluster is set up
      retcd.cluster.secrets:
        is_set_up: true
      when: __retcd_plan.is_setup

- name: Report the machines that were left out
  ansible.builtin.import_tasks: report.yml
