---
# Changes nothing. The plan needs all machines, also those outside --limit, so one host asks them all.
- name: Make a plan # noqa: run-once[task]
  run_once: true
  block:
    - name: Check the inventory
      retcd.cluster.inventory:
      register: __retcd_inventory

    # Root needs no sudo, and may not have it.
    - name: Reach the machines
      retcd.cluster.login:
      loop: "{{ __retcd_inventory.hosts }}"
      loop_control:
        label: "{{ item.host }}"
      delegate_to: "{{ item.host }}"
      register: __retcd_logins

    - name: Inspect the machines
      retcd.cluster.member_info:
        address: "{{ item.item.address }}"
        client_url: "{{ item.item.client_url }}"
        data_dir: "{{ item.item.data_dir }}"
        wal_dir: "{{ item.item.wal_dir }}"
        outputs: "{{ item.item.outputs }}"
        certificates: "{{ item.item.certificates }}"
        adopt: "{{ item.item.adopt }}"
        backup_url: "{{ item.item.backup_url }}"
        peers: "{{ __retcd_inventory.hosts | map(attribute='address') | list }}"
      loop: "{{ __retcd_logins.results | selectattr('is_reached') }}"
      loop_control:
        label: "{{ item.item.host }}"
      delegate_to: "{{ item.item.host }}"
      become: "{{ not item.is_root }}"
      register: __retcd_machines
      # A broken machine is left out like an unreachable one, and fails the run at its end.
      ignore_errors: true
      ignore_unreachable: true

    - name: Compare them with the inventory
      retcd.cluster.plan:
      register: __retcd_plan
