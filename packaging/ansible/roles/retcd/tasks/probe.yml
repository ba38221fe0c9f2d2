---
# One machine writes a file, and all look for it, also those outside --limit.
- name: Check that the machines share the backup directory # noqa: run-once[task]
  run_once: true
  vars:
    __retcd_writer: "{{ __retcd_plan.order[0] }}"
  block:
    - name: Write a file into the backup directory, look for it, and delete it
      retcd.cluster.probe:
        directory: "{{ __retcd_host.backup_url }}"
        token: "{{ __retcd_plan.probe }}"
        state: "{{ item.0 }}"
      loop: >-
        {{ [['written', __retcd_writer]]
           + ['found'] | product(__retcd_inventory.hosts | map(attribute='host') | reject('eq', __retcd_writer)) | map('list') | list
           + [['absent', __retcd_writer]] }}
      when: __retcd_plan.hosts[item.1].is_reachable
      delegate_to: "{{ item.1 }}"
      become: "{{ __retcd_plan.hosts[item.1].become }}"
      register: __retcd_probes

    - name: Refuse a directory that is not shared
      ansible.builtin.fail:
        msg: >-
          {{ __retcd_blind | join(' and ') }} cannot see a file that {{ __retcd_writer }} has written to {{ __retcd_host.backup_url }}.
          Mount a directory there that it shares with the others.
      when: __retcd_blind | length > 0
      vars:
        __retcd_blind: >-
          {{ __retcd_probes.results[1:-1] | selectattr('is_found', 'defined') | rejectattr('is_found') | map(attribute='item.1') | list }}
