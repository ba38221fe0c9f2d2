---
- name: Remove one member at a time
  ansible.builtin.include_tasks: remove_one.yml
  loop: "{{ __retcd_plan.removals }}"
  loop_control:
    loop_var: __retcd_removal
    label: "{{ __retcd_removal.host or __retcd_removal.id }}"

- name: Revoke their certificates
  ansible.builtin.import_tasks: secrets.yml

- name: Send the revocation list
  ansible.builtin.import_tasks: certificates.yml
  when: inventory_hostname in __retcd_plan.order
